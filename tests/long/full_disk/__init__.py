"""The seeded run that fills disks, and follows the status's advice. README.md describes its rules.

plan      the choices of a seed
volumes   ext4 file systems on loop devices
ledger    the values that each key may have, without I/O
world     the cluster on its volumes, and its client
advice    the steps that the status advises, without I/O
filling   the causes of a full disk
remedies  the operator who follows the advice
phases    the course of one seed, and its checks
"""
