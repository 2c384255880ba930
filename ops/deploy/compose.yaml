# Three nodes without TLS, for one machine. Build the image, and run: docker compose -f ops/deploy/compose.yaml up --wait
# Any client that can connect has full access, so the ports are published only on loopback. See docs/operate/deploying.md.
name: ringwood

x-node: &node
  image: ringwood
  pull_policy: never
  restart: unless-stopped

x-environment: &environment
  RINGWOOD_CLUSTER: ringwood
  RINGWOOD_VOTERS: node-1=node-1:7401,node-2=node-2:7401,node-3=node-3:7401
  RINGWOOD_LISTEN: 0.0.0.0:7401
  RINGWOOD_SERVE_ALLOW_PLAINTEXT: "true"
  RINGWOOD_SERVE_HTTP_RECORDS: anyone
  RINGWOOD_SERVE_KAFKA: 0.0.0.0:9092
  RINGWOOD_SERVE_KAFKA_AUTO_CREATE: "true"
  RINGWOOD_SERVE_KAFKA_LISTENER: outside=0.0.0.0:9094

services:
  node-1:
    <<: *node
    environment:
      <<: *environment
      RINGWOOD_NODE: node-1
      RINGWOOD_SERVE_KAFKA_ADVERTISE: node-1:9092
      RINGWOOD_SERVE_KAFKA_LISTENER_ADVERTISE: outside=127.0.0.1:9092
    ports: ["127.0.0.1:9092:9094", "127.0.0.1:9401:9401"]
    volumes: ["node-1:/var/lib/ringwood"]

  node-2:
    <<: *node
    environment:
      <<: *environment
      RINGWOOD_NODE: node-2
      RINGWOOD_SERVE_KAFKA_ADVERTISE: node-2:9092
      RINGWOOD_SERVE_KAFKA_LISTENER_ADVERTISE: outside=127.0.0.1:9093
    ports: ["127.0.0.1:9093:9094", "127.0.0.1:9402:9401"]
    volumes: ["node-2:/var/lib/ringwood"]

  node-3:
    <<: *node
    environment:
      <<: *environment
      RINGWOOD_NODE: node-3
      RINGWOOD_SERVE_KAFKA_ADVERTISE: node-3:9092
      RINGWOOD_SERVE_KAFKA_LISTENER_ADVERTISE: outside=127.0.0.1:9094
    ports: ["127.0.0.1:9094:9094", "127.0.0.1:9403:9401"]
    volumes: ["node-3:/var/lib/ringwood"]

volumes:
  node-1:
  node-2:
  node-3:
