{{- $values := .Values -}}
{{- $name := .Release.Name -}}
{{- $issues := include "ringwood.caSecret" . -}}
{{- $hasOutside := or $values.outside.enabled $values.plainManifest -}}
{{- $isNodePort := eq $values.outside.type "NodePort" -}}
{{- $outsideHost := ternary "$(HOST_IP)" (printf "$(RINGWOOD_NODE).%s" $values.outside.domain) $isNodePort -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
spec:
  serviceName: {{ $name }}
  {{- if $values.plainManifest }}
  # Set the number of pods with `kubectl scale`. With a number here, applying the file would delete the added nodes.
  {{- else }}
  replicas: {{ $values.replicas }}
  {{- end }}
  # With Parallel, an update stops the last pod even while an earlier one is down.
  podManagementPolicy: OrderedReady
  # Longer than a cached DNS answer and a failing readiness probe together.
  minReadySeconds: {{ $values.minReadySeconds }}
  selector:
    matchLabels:
      {{- include "ringwood.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "ringwood.selector" . | nindent 8 }}
      {{- if not $values.plainManifest }}
      annotations:
        {{- $own := dict "checksum/settings" (include "ringwood.settings" . | sha256sum) "kubectl.kubernetes.io/default-container" "ringwood" }}
        {{- merge $own $values.podAnnotations | toYaml | nindent 8 }}
      {{- end }}
    spec:
      serviceAccountName: {{ $name }}
      terminationGracePeriodSeconds: 40
      {{- include "ringwood.pod" . | nindent 6 }}
      {{- if $values.onePodPerMachine }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  {{- include "ringwood.selector" . | nindent 18 }}
      {{- end }}
      {{- if $values.zonesAsRacks }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels:
              {{- include "ringwood.selector" . | nindent 14 }}
      {{- end }}
      {{- if or $issues $values.initContainers }}
      initContainers:
        {{- if $issues }}
        {{- $hosts := concat (list (include "ringwood.hosts" .) $name "localhost" "127.0.0.1") $values.tls.extraHosts }}
        {{- if $hasOutside }}{{ $hosts = append $hosts $outsideHost }}{{ end }}
        {{- include "ringwood.issue" (dict "root" . "flags" (list "--node" "$(RINGWOOD_NODE)" "--host" (join "," $hosts))) | nindent 8 }}
        {{- end }}
        {{- with $values.initContainers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- end }}
      containers:
        - name: ringwood
          {{- include "ringwood.container" . | nindent 10 }}
          args: [serve, --config, /etc/ringwood/ringwood.toml]
          envFrom:
            - configMapRef: { name: {{ $name }} }
            {{- with $values.envFrom }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          env:
            {{- include "ringwood.identity" . | nindent 12 }}
            - name: RINGWOOD_ADDRESS
              value: $(RINGWOOD_NODE).{{ include "ringwood.domain" . }}:7401
            - name: RINGWOOD_AUTO_ADD
              value: "true"
            - name: RINGWOOD_STATEFUL_SET
              value: {{ $name }}
            {{- if $values.zonesAsRacks }}
            - name: RINGWOOD_RACK
              valueFrom:
                fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" }
            {{- end }}
            {{- if and $values.tls.enabled (not $values.plainManifest) }}
            # For the commands of `kubectl exec`.
            - name: RINGWOOD_TLS_CERT
              value: /etc/ringwood-tls/$(RINGWOOD_NODE).crt
            - name: RINGWOOD_ENDPOINTS
              value: $(RINGWOOD_ADDRESS)
            {{- end }}
            - name: RINGWOOD_SERVE_HTTP_HOST
              value: {{ include "ringwood.hosts" . }}
            # Kafka clients in any namespace.
            - name: RINGWOOD_SERVE_KAFKA
              value: 0.0.0.0:9092
            - name: RINGWOOD_SERVE_KAFKA_ADVERTISE
              value: $(RINGWOOD_NODE).{{ $name }}.$(NAMESPACE).svc:9092
            {{- if $hasOutside }}
            # Kafka clients outside, who need a Service of their own.
            - name: RINGWOOD_SERVE_KAFKA_LISTENER
              value: outside=0.0.0.0:9094
            - name: RINGWOOD_SERVE_KAFKA_LISTENER_ADVERTISE
              value: outside={{ $outsideHost }}:{{ ternary $values.outside.nodePort 9094 $isNodePort }}
            {{- end }}
          ports:
            - { name: ringwood, containerPort: 7401 }
            - { name: gossip, containerPort: 7401, protocol: UDP }
            - { name: http, containerPort: 9401 }
            - { name: kafka, containerPort: 9092 }
            {{- if $hasOutside }}
            - { name: kafka-outside, containerPort: 9094 }
            {{- end }}
          startupProbe:
            httpGet: { path: /livez, port: http }
            periodSeconds: 2
            timeoutSeconds: 6
            failureThreshold: 300
          livenessProbe:
            httpGet: { path: /livez, port: http }
            timeoutSeconds: 6
            failureThreshold: 6
          # Unlike /readyz, this passes without a quorum while another pod has yet to be created.
          readinessProbe:
            httpGet: { path: /readyz/rollout, port: http }
            periodSeconds: 3
            timeoutSeconds: 6
            failureThreshold: 2
          # If this member is being scaled away, the other pods fail their probes before a second one can stop.
          lifecycle:
            preStop:
              sleep: { seconds: 10 }
          volumeMounts:
            - { name: data, mountPath: /var/lib/ringwood }
            - { name: settings, mountPath: /etc/ringwood, readOnly: true }
            {{- if $values.tls.enabled }}
            - { name: tls, mountPath: /etc/ringwood-tls, readOnly: true }
            {{- end }}
      volumes:
        - name: settings
          configMap: { name: {{ $name }}-settings }
        {{- if $values.tls.enabled }}
        {{- include "ringwood.tlsVolumes" . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests: { storage: {{ $values.storage.size }} }
