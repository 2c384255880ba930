apiVersion: v2
name: ringwood
description: A replicated log with a Kafka port
version: 0.2.0
appVersion: 0.2.0
kubeVersion: ">=1.30.0-0"
