"""The seeded test of follower mode. README.md describes its rules.

checker     the rules about writes, revisions and settings, without I/O
relay       the link through which other stores reach a store
stores      etcd and the clusters
clients     concurrent transactions, locks and leases
world       the state of one seed, its faults and the checks after each operation
following   the operations that keep the primary
promotions  planned and forced failovers
restores    backups and restores of the primary
sequence    the random schedule
"""
