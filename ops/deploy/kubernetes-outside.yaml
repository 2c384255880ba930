# Opens Kafka to clients outside Kubernetes. With allow-plaintext, anyone who reaches a machine has all rights.
# Generated from the chart by generate-manifests. See docs/operate/deploying.md.
apiVersion: v1
kind: Service
metadata:
  name: ringwood-outside
spec:
  type: NodePort
  # Each machine passes connections only to its own pod, so its address names one broker.
  externalTrafficPolicy: Local
  # Clients are told of every running broker.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: ringwood
  ports:
    - { name: kafka-outside, port: 9094, nodePort: 30094 }
