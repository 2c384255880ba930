{{- if not .Values.plainManifest -}}
{{- $node := printf "%s-0" .Release.Name -}}
{{- $domain := include "ringwood.domain" . -}}
{{- $endpoints := list -}}
{{- range until (int .Values.replicas) -}}
{{- $endpoints = append $endpoints (printf "%s-%d.%s" $.Release.Name . $domain) -}}
{{- end -}}
# Refuses an upgrade or a rollback that would delete the pod of a member.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-check-members
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  ttlSecondsAfterFinished: 3600
  template:
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      {{- include "ringwood.pod" . | nindent 6 }}
      {{- /* It must also fit beside the nodes. */}}
      {{- $small := dict "requests" (dict "cpu" "10m" "memory" "64Mi") "limits" (dict "memory" "256Mi") }}
      {{- $root := dict "Chart" .Chart "Values" (set (deepCopy .Values) "resources" $small) }}
      {{- if include "ringwood.caSecret" . }}
      initContainers:
        {{- include "ringwood.issue" (dict "root" $root "flags" (list "--node" $node "--host" "localhost")) | nindent 8 }}
      {{- end }}
      containers:
        - name: check
          {{- include "ringwood.container" $root | nindent 10 }}
          command:
            - sh
            - -c
            - |
              {{- .Files.Get "files/check-members.sh" | nindent 14 }}
          env:
            - { name: NAME, value: {{ .Release.Name }} }
            - { name: DOMAIN, value: {{ $domain }} }
            - { name: REPLICAS, value: "{{ .Values.replicas }}" }
            - { name: RINGWOOD_ENDPOINTS, value: "{{ join "," $endpoints }}" }
          {{- if .Values.tls.enabled }}
            - { name: RINGWOOD_TLS_CERT, value: /etc/ringwood-tls/{{ $node }}.crt }
          volumeMounts:
            - { name: tls, mountPath: /etc/ringwood-tls, readOnly: true }
      volumes:
        {{- include "ringwood.tlsVolumes" . | nindent 8 }}
          {{- end }}
{{- end }}
