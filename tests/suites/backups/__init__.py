"""The seeded test of backups, restores, imports, undo and compaction. README.md describes its rules.

command      a command that stops at counted steps, and the wall clock; preload.c implements both
store        a cluster and the model of its keys, leases and holds
destination  the model of the stored backups
s3           the S3 server
world        the state of one seed, and its clients
backups      the operations on a destination
restores     restores
repairs      backups after damage, and scheduled backups
imports      imports
zookeeper    the lagging ZooKeeper server
history      undo and compaction
sequence     the random schedule
verdict      violations and counts
"""
