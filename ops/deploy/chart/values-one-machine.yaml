# For a cluster of one machine, such as kind or minikube. With `--set replicas=3`, three nodes share the machine.
replicas: 1
onePodPerMachine: false
storage:
  size: 5Gi
resources:
  requests: { cpu: 100m, memory: 256Mi }
  limits: { memory: 1Gi }
settings:
  kafka-auto-create: true
