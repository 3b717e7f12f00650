apiVersion: v2
name: raftkv
description: A strongly consistent key-value store that serves the API of etcd
type: application
version: 0.9.0
appVersion: 0.9.0
keywords: [etcd, raft, key-value]
