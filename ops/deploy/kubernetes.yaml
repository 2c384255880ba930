# Three nodes. They need the Secret ringwood-tls, or allow-plaintext below. See docs/operate/deploying.md.
apiVersion: v1
kind: ConfigMap
metadata:
  name: ringwood
data:
  RINGWOOD_CLUSTER: ringwood
  RINGWOOD_VOTERS: ringwood-0=ringwood-0.ringwood:7401,ringwood-1=ringwood-1.ringwood:7401,ringwood-2=ringwood-2.ringwood:7401
  # Set this to `existing` once the cluster is healthy. A pod whose volume was lost then joins as a new node.
  RINGWOOD_CLUSTER_STATE: new
  # A pod's name can still resolve to its previous address, and `kubectl exec` and `port-forward` use loopback.
  RINGWOOD_LISTEN: 0.0.0.0:7401
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: ringwood-settings
data:
  # The options of `ringwood serve`. After a change, run `kubectl rollout restart statefulset/ringwood`.
  ringwood.toml: |
    http = "0.0.0.0:9401"
    log-format = "json"
    # Starts the nodes without the Secret. Anyone who reaches a pod can then read, change and delete all data.
    # allow-plaintext = true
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
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: ringwood
spec:
  serviceName: ringwood
  replicas: 3
  # With Parallel, an update stops the last pod even while an earlier one is down.
  podManagementPolicy: OrderedReady
  # Longer than a cached DNS answer (30 s) and a failing readiness probe (15 s) together.
  minReadySeconds: 50
  selector:
    matchLabels:
      app.kubernetes.io/name: ringwood
  template:
    metadata:
      labels:
        app.kubernetes.io/name: ringwood
    spec:
      automountServiceAccountToken: false
      # Kubernetes would otherwise set RINGWOOD_PORT to a URL for a Service with a cluster IP.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 7401
        runAsGroup: 7401
        fsGroup: 7401
        fsGroupChangePolicy: OnRootMismatch
        # This usually denies io_uring, and nodes then use epoll. To allow it, copy seccomp.json to the
        # kubelet's seccomp directory and use { type: Localhost, localhostProfile: seccomp.json }.
        seccompProfile: { type: RuntimeDefault }
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: ringwood
      containers:
        - name: ringwood
          # Build it from the Dockerfile, and push it to your registry.
          image: ringwood:0.2.0
          args: [serve, --config, /etc/ringwood/ringwood.toml]
          envFrom:
            - configMapRef: { name: ringwood }
          env:
            - name: RINGWOOD_NODE
              valueFrom:
                fieldRef: { fieldPath: metadata.name }
            - name: RINGWOOD_ADDRESS
              value: $(RINGWOOD_NODE).ringwood:7401
            - name: NAMESPACE
              valueFrom:
                fieldRef: { fieldPath: metadata.namespace }
            - name: HOST_IP
              valueFrom:
                fieldRef: { fieldPath: status.hostIP }
            # Kafka clients in any namespace.
            - name: RINGWOOD_SERVE_KAFKA
              value: 0.0.0.0:9092
            - name: RINGWOOD_SERVE_KAFKA_ADVERTISE
              value: $(RINGWOOD_NODE).ringwood.$(NAMESPACE).svc:9092
            # Kafka clients outside, once kubernetes-outside.yaml is applied.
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
            periodSeconds: 5
            timeoutSeconds: 6
          # No CPU limit: throttling pauses a node, which lengthens its election timeout.
          resources:
            requests: { cpu: "1", memory: 1Gi }
            limits: { memory: 2Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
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
