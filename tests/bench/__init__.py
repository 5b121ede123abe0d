"""The benchmarks. `run` lists the modules that are its subcommands, and these modules support them:

binaries       downloads and builds the servers
competitors    starts etcd and ZooKeeper
delay          delays the links between nodes
figures        measured values and their bounds
load           runs the load generator
pods           operations on a large store of pods
profiles       CPU profiles
publish        writes the figures of one build into the manual
python_client  load through the Python client
turns          alternates the systems, and repeats disturbed turns
watch_stream   a gRPC client of etcd's Watch service
"""
