# After the first apply, run 'kubectl scale statefulset ringwood --replicas 3'. The pods need the Secret ringwood-tls, or allow-plaintext below.
# Generated from the chart by generate-manifests. See docs/operate/deploying.md.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: ringwood
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: ringwood
---
# The readiness probe reads the StatefulSet's size, to notice a member that has been scaled away.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: ringwood
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: ringwood
data:
  RINGWOOD_CLUSTER: ringwood
  RINGWOOD_VOTERS: ringwood-0=ringwood-0.ringwood:7401,ringwood-1=ringwood-1.ringwood:7401,ringwood-2=ringwood-2.ringwood:7401
  RINGWOOD_SHARDS: "1"
  # A pod's name can still resolve to its previous address, and `kubectl exec` and `port-forward` use loopback.
  RINGWOOD_LISTEN: 0.0.0.0:7401
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: ringwood-settings
data:
  # The options of `ringwood serve`. A pod reads them when it starts.
  ringwood.toml: |
    http = "0.0.0.0:9401"
    log-format = "json"
    # Starts the nodes without the Secret. Anyone who reaches a pod can then read, change and delete all data.
    # allow-plaintext = true
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: ringwood
rules:
  - apiGroups: [apps]
    resources: [statefulsets/scale]
    resourceNames: [ringwood]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: ringwood
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: ringwood }
subjects:
  - { kind: ServiceAccount, name: ringwood }
---
apiVersion: v1
kind: Service
metadata:
  name: ringwood
spec:
  clusterIP: None
  # Nodes must find each other before they are ready.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: ringwood
  ports:
    - { name: ringwood, port: 7401 }
    - { name: gossip, port: 7401, protocol: UDP }
    - { name: http, port: 9401 }
    - { name: kafka, port: 9092 }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: ringwood
spec:
  serviceName: ringwood
  # Set the number of pods with `kubectl scale`. With a number here, applying the file would delete the added nodes.
  # With Parallel, an update stops the last pod even while an earlier one is down.
  podManagementPolicy: OrderedReady
  # Longer than a cached DNS answer and a failing readiness probe together.
  minReadySeconds: 50
  selector:
    matchLabels:
      app.kubernetes.io/name: ringwood
  template:
    metadata:
      labels:
        app.kubernetes.io/name: ringwood
    spec:
      serviceAccountName: ringwood
      terminationGracePeriodSeconds: 40
      # Kubernetes would otherwise set RINGWOOD_PORT to a URL for a Service with a cluster IP.
      enableServiceLinks: false
      securityContext:
        fsGroup: 7401
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 7401
        runAsNonRoot: true
        runAsUser: 7401
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: ringwood
      containers:
        - name: ringwood
          image: ringwood:0.2.0
          imagePullPolicy: IfNotPresent
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: "1"
              memory: 1Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          args: [serve, --config, /etc/ringwood/ringwood.toml]
          envFrom:
            - configMapRef: { name: ringwood }
          env:
            - name: RINGWOOD_NODE
              valueFrom:
                fieldRef: { fieldPath: metadata.name }
            - name: NAMESPACE
              valueFrom:
                fieldRef: { fieldPath: metadata.namespace }
            - name: HOST_IP
              valueFrom:
                fieldRef: { fieldPath: status.hostIP }
            - name: RINGWOOD_ADDRESS
              value: $(RINGWOOD_NODE).ringwood:7401
            - name: RINGWOOD_AUTO_ADD
              value: "true"
            - name: RINGWOOD_STATEFUL_SET
              value: ringwood
            - name: RINGWOOD_SERVE_HTTP_HOST
              value: $(RINGWOOD_NODE).ringwood,ringwood.$(NAMESPACE),$(RINGWOOD_NODE).ringwood.$(NAMESPACE),ringwood.$(NAMESPACE).svc,$(RINGWOOD_NODE).ringwood.$(NAMESPACE).svc,ringwood.$(NAMESPACE).svc.cluster.local,$(RINGWOOD_NODE).ringwood.$(NAMESPACE).svc.cluster.local
            # Kafka clients in any namespace.
            - name: RINGWOOD_SERVE_KAFKA
              value: 0.0.0.0:9092
            - name: RINGWOOD_SERVE_KAFKA_ADVERTISE
              value: $(RINGWOOD_NODE).ringwood.$(NAMESPACE).svc:9092
            # Kafka clients outside, who need a Service of their own.
            - name: RINGWOOD_SERVE_KAFKA_LISTENER
              value: outside=0.0.0.0:9094
            - name: RINGWOOD_SERVE_KAFKA_LISTENER_ADVERTISE
              value: outside=$(HOST_IP):30094
          ports:
            - { name: ringwood, containerPort: 7401 }
            - { name: gossip, containerPort: 7401, protocol: UDP }
            - { name: http, containerPort: 9401 }
            - { name: kafka, containerPort: 9092 }
            - { name: kafka-outside, containerPort: 9094 }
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
            - { name: tls, mountPath: /etc/ringwood-tls, readOnly: true }
      volumes:
        - name: settings
          configMap: { name: ringwood-settings }
        - name: tls
          secret: { secretName: ringwood-tls, optional: true }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 20Gi }
