{{- if .Values.podMonitor.enabled -}}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name }}
  {{- with .Values.podMonitor.labels }}
  labels:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "ringwood.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: http
      interval: {{ .Values.podMonitor.interval }}
      # The alerts and the dashboard expect this job.
      relabelings:
        - { action: replace, targetLabel: job, replacement: ringwood }
      {{- if .Values.tls.enabled }}
      {{- $secret := .Values.podMonitor.clientSecret }}
      scheme: https
      tlsConfig:
        serverName: {{ include "ringwood.domain" . }}
        ca:
          secret: { name: {{ $secret }}, key: ca.crt }
        cert:
          secret: { name: {{ $secret }}, key: tls.crt }
        keySecret: { name: {{ $secret }}, key: tls.key }
      {{- end }}
{{- end }}
