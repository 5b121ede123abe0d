"""Partial failures of links, ports and disks, beside etcd."""
