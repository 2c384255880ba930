{{- define "ringwood.selector" -}}
app.kubernetes.io/name: {{ .Release.Name }}
{{- end }}

{{- define "ringwood.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{/* The domain of the pods' names. */}}
{{- define "ringwood.domain" -}}
{{ .Release.Name }}{{ if not .Values.plainManifest }}.{{ .Release.Namespace }}.svc{{ end }}
{{- end }}

{{/* The Secret from which the pods issue their certificates, if they do. */}}
{{- define "ringwood.caSecret" -}}
{{- if and .Values.tls.enabled (not .Values.tls.certificatesSecret) -}}
{{ .Values.tls.caSecret | default (printf "%s-ca" .Release.Name) }}
{{- end -}}
{{- end }}

{{/* The DNS names that lead to the pod $(RINGWOOD_NODE). */}}
{{- define "ringwood.hosts" -}}
{{- $service := printf "%s.$(NAMESPACE)" .Release.Name -}}
{{- $hosts := list (printf "$(RINGWOOD_NODE).%s" .Release.Name) -}}
{{- range list $service (printf "%s.svc" $service) (printf "%s.svc.%s" $service .Values.clusterDomain) -}}
{{- $hosts = concat $hosts (list . (printf "$(RINGWOOD_NODE).%s" .)) -}}
{{- end -}}
{{ join "," $hosts }}
{{- end }}

{{- define "ringwood.settings" -}}
http = "0.0.0.0:9401"
{{- range $name, $value := .Values.settings }}
{{ $name }} = {{ toJson $value }}
{{- end }}
{{- if .Values.plainManifest }}
# Starts the nodes without the Secret. Anyone who reaches a pod can then read, change and delete all data.
# allow-plaintext = true
{{- else if not .Values.tls.enabled }}
allow-plaintext = true
{{- end }}
{{- end }}

{{/* What the nodes' pods and the hook's pod share. */}}
{{- define "ringwood.pod" -}}
# Kubernetes would otherwise set RINGWOOD_PORT to a URL for a Service with a cluster IP.
enableServiceLinks: false
securityContext:
  {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ . }}
  {{- end }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* What all containers share. */}}
{{- define "ringwood.container" -}}
image: {{ include "ringwood.image" . }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
resources:
  {{- toYaml .Values.resources | nindent 2 }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{- define "ringwood.identity" -}}
- name: RINGWOOD_NODE
  valueFrom:
    fieldRef: { fieldPath: metadata.name }
- name: NAMESPACE
  valueFrom:
    fieldRef: { fieldPath: metadata.namespace }
- name: HOST_IP
  valueFrom:
    fieldRef: { fieldPath: status.hostIP }
{{- end }}

{{/* An init container that runs `cert issue`. Takes the root, and that command's flags. */}}
{{- define "ringwood.issue" -}}
- name: certificate
  {{- include "ringwood.container" .root | nindent 2 }}
  # The CA's key stays in this container.
  command:
    - sh
    - -ec
    - |
      cp -f /ca/ca.crt /ca/ca.key /ca/gossip.key /scratch
      ringwood cert issue --dir /scratch --force "$@" >/scratch/log 2>&1 || { cat /scratch/log; exit 1; }
      rm /scratch/ca.key
      cp -f /scratch/*.crt /scratch/*.key /etc/ringwood-tls
    - sh
  args: {{ toJson .flags }}
  env:
    {{- include "ringwood.identity" .root | nindent 4 }}
  volumeMounts:
    - { name: ca, mountPath: /ca, readOnly: true }
    - { name: scratch, mountPath: /scratch }
    - { name: tls, mountPath: /etc/ringwood-tls }
{{- end }}

{{- define "ringwood.tlsVolumes" -}}
{{- with include "ringwood.caSecret" . -}}
- name: ca
  secret: { secretName: {{ . }} }
- name: scratch
  emptyDir: { medium: Memory }
- name: tls
  emptyDir: { medium: Memory }
{{- else -}}
- name: tls
  secret: { secretName: {{ .Values.tls.certificatesSecret }}, optional: {{ .Values.plainManifest }} }
{{- end }}
{{- end }}
