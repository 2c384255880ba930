apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
spec:
  clusterIP: None
  # Nodes must find each other before they are ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "ringwood.selector" . | nindent 4 }}
  ports:
    - { name: ringwood, port: 7401 }
    - { name: gossip, port: 7401, protocol: UDP }
    - { name: http, port: 9401 }
    - { name: kafka, port: 9092 }
