//! Validates the checkers against third-party servers with known bugs: Debian's etcd 3.4.23 and ZooKeeper 3.8.0. A
//! checker that misses those bugs would also miss bugs in Caucus.
//!
//! | module | shows |
//! |---|---|
//! | `keys` | etcd's keys pass every check while members are killed and paused; its watches do not |
//! | `watches` | each etcd watch bug in isolation |
//! | `leases` | a deposed leader revokes leases that were renewed |
//! | `locks` | etcd's lock gives mutual exclusion only if its fencing token is checked |
//! | `reads` | ZooKeeper's writes are linearizable, and its reads are not |
//!
//! Every violation is reported by a checker of `caucus-history`. The tests assert only which checker must report it,
//! and that no other does.

mod clients;
mod ensemble;
mod gateway;
mod keys;
mod leases;
mod locks;
mod members;
mod reads;
mod scene;
mod watchers;
mod watches;
