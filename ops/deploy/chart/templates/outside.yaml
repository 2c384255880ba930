{{- $outside := .Values.outside -}}
{{- $isNodePort := eq $outside.type "NodePort" -}}
{{- if $outside.enabled -}}
{{- range until (ternary 1 (int .Values.replicas) $isNodePort) }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $.Release.Name }}{{ if not $isNodePort }}-{{ . }}{{ end }}-outside
  {{- with $outside.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $outside.type }}
  # Each machine passes connections only to its own pod, so its address names one broker.
  externalTrafficPolicy: Local
  # Clients are told of every running broker.
  publishNotReadyAddresses: true
  selector:
    {{- include "ringwood.selector" $ | nindent 4 }}
    {{- if not $isNodePort }}
    statefulset.kubernetes.io/pod-name: {{ $.Release.Name }}-{{ . }}
    {{- end }}
  ports:
    - { name: kafka-outside, port: 9094{{ if $isNodePort }}, nodePort: {{ $outside.nodePort }}{{ end }} }
{{- end }}
{{- end }}
