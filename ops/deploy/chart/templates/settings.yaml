{{- $voters := list -}}
{{- range until (int (min .Values.replicas 3)) -}}
{{- $pod := printf "%s-%d" $.Release.Name . -}}
{{- $voters = append $voters (printf "%s=%s.%s:7401" $pod $pod (include "ringwood.domain" $)) -}}
{{- end -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
data:
  RINGWOOD_CLUSTER: {{ .Release.Name }}
  RINGWOOD_VOTERS: {{ join "," $voters }}
  RINGWOOD_SHARDS: "{{ .Values.shards }}"
  # A pod's name can still resolve to its previous address, and `kubectl exec` and `port-forward` use loopback.
  RINGWOOD_LISTEN: 0.0.0.0:7401
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-settings
data:
  # The options of `ringwood serve`. A pod reads them when it starts.
  ringwood.toml: |
    {{- include "ringwood.settings" . | nindent 4 }}
