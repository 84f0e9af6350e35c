apiVersion: v2
name: kv-server
description: A strongly consistent, replicated key-value store that can run in place of etcd
type: application
version: 0.8.0
appVersion: 0.8.0
kubeVersion: ">=1.27.0-0"
