"""The code that the benchmarks and the Helm, upgrade and application tests share.

cli       options, subcommands and exit codes
cluster   the one way to start Caucus
machine   the hardware, and the resource usage of processes
manual    the examples of the manual
programs  external programs and their cache
report    tables for the terminal and the documentation
site      machines on a private network
system    server processes on loopback
workers   worker processes for concurrent seeds
"""
