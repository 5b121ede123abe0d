//! Compatibility with etcd, ZooKeeper and their clients.

mod etcd;
mod go_client;
mod zookeeper;
