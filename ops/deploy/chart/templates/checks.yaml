{{- /* Refuses the combinations of values that cannot work. values.schema.json checks each value alone. */ -}}
{{- $values := .Values -}}
{{- if not (regexMatch "^[a-z]([a-z0-9-]{0,38}[a-z0-9])?$" .Release.Name) -}}
{{- fail "the release's name must begin with a letter, and have at most 40 letters, digits and hyphens" -}}
{{- end -}}
{{- if and $values.tls.caSecret $values.tls.certificatesSecret -}}
{{- fail "set only one of tls.caSecret and tls.certificatesSecret" -}}
{{- end -}}
{{- if and (not $values.tls.enabled) (or $values.tls.caSecret $values.tls.certificatesSecret) -}}
{{- fail "tls names a Secret, but tls.enabled is false" -}}
{{- end -}}
{{- if and $values.tls.extraHosts (not (include "ringwood.caSecret" .)) -}}
{{- fail "tls.extraHosts applies only to certificates that the pods issue from tls.caSecret" -}}
{{- end -}}
{{- if $values.outside.enabled -}}
{{- if and (eq $values.outside.type "LoadBalancer") (not $values.outside.domain) -}}
{{- fail "outside.type LoadBalancer needs outside.domain" -}}
{{- end -}}
{{- if and (eq $values.outside.type "NodePort") (not $values.onePodPerMachine) (gt (int $values.replicas) 1) -}}
{{- fail "outside.type NodePort needs onePodPerMachine, because a machine's address must name one broker" -}}
{{- end -}}
{{- end -}}
{{- if and $values.podMonitor.enabled $values.tls.enabled (not $values.podMonitor.clientSecret) -}}
{{- fail "with TLS, podMonitor.enabled needs podMonitor.clientSecret" -}}
{{- end -}}
{{- /* Without a connection to a cluster, as in `helm template`, no lookup finds anything. */ -}}
{{- if and $values.tls.enabled (lookup "v1" "ServiceAccount" .Release.Namespace "default") -}}
{{- $secret := include "ringwood.caSecret" . | default $values.tls.certificatesSecret -}}
{{- if not (lookup "v1" "Secret" .Release.Namespace $secret) -}}
{{- fail (printf "the Secret %s does not exist; create it from the files of 'ringwood cert init' as docs/operate/deploying.md shows, or set tls.enabled=false on a trusted network" $secret) -}}
{{- end -}}
{{- end -}}
