apiVersion: v2
name: caucus
description: A sharded Raft coordination service with the etcd and ZooKeeper protocols
type: application
version: 0.6.0
appVersion: 0.6.0
kubeVersion: ">=1.31.0-0"
