# See docs/operate/deploying.md. All objects are named after the release.

image:
  # Build it from ops/deploy/Dockerfile, and push it to your registry.
  repository: ringwood
  # Empty for the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The number of nodes: 1, or at least 3. A lower number is refused until the nodes beyond it have been removed.
replicas: 3
# Threads per node in a new cluster. Later, use `ringwood cluster set --shards`.
shards: 1

# Kubernetes cannot change these after the installation.
storage:
  size: 20Gi
  # Empty for the default class.
  className: ""

# No CPU limit: throttling pauses a node, which lengthens its election timeout.
resources:
  requests: { cpu: "1", memory: 1Gi }
  limits: { memory: 2Gi }

# Whether each pod needs a machine of its own.
onePodPerMachine: true
# Spreads the pods over zones, and makes each pod's zone its rack. Needs Kubernetes 1.35.
zonesAsRacks: false
nodeSelector: {}
tolerations: []

tls:
  # Without TLS, anyone who reaches a pod can read, change and delete all data.
  enabled: true
  # A Secret with ca.crt, ca.key and gossip.key, from which each pod issues its certificate. Empty for RELEASE-ca.
  caSecret: ""
  # In place of that, a Secret with ca.crt, gossip.key, and POD.crt and POD.key for each pod.
  certificatesSecret: ""
  # Further names and addresses for the certificates that the pods issue.
  extraHosts: []

# Kafka clients outside Kubernetes.
outside:
  enabled: false
  # NodePort: clients connect to nodePort on the pods' machines.
  # LoadBalancer: each pod gets a load balancer, which clients reach as POD.DOMAIN:9094.
  type: NodePort
  nodePort: 30094
  domain: ""
  annotations: {}

# A PodMonitor for the Prometheus Operator.
podMonitor:
  enabled: false
  labels: {}
  interval: 30s
  # With TLS, a Secret with ca.crt, and a user's certificate as tls.crt and tls.key.
  clientSecret: ""

# Options of `ringwood serve`, such as `kafka-auto-create: true`. A change restarts the pods in turn.
settings:
  log-format: json

# Further variables, such as those for S3, and init containers, such as one that restores a backup.
envFrom: []
initContainers: []
podAnnotations: {}

# Where the platform assigns the ids, set runAsUser, runAsGroup and fsGroup to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 7401
  runAsGroup: 7401
  fsGroup: 7401
  fsGroupChangePolicy: OnRootMismatch
  # This usually denies io_uring, and nodes then use epoll. To allow it, copy ops/deploy/seccomp.json to the
  # kubelet's seccomp directory and use { type: Localhost, localhostProfile: seccomp.json }.
  seccompProfile: { type: RuntimeDefault }

# Must be longer than a cached DNS answer (usually 30 s) and a failing readiness probe (12 s) together.
minReadySeconds: 50
clusterDomain: cluster.local

# Only for ops/deploy/generate-manifests: leaves out the namespace, the node count and what needs Helm.
plainManifest: false
