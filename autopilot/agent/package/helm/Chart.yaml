apiVersion: v2
name: autopilot
description: A replicated key-value store that manages the membership of its own Raft cluster
type: application
version: 0.2.0
appVersion: "0.2.0"
kubeVersion: ">=1.27.0-0"
