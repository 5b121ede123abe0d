//! Tests of the components that openraft drives, and of whole groups over loopback sockets.

mod apply_ahead;
mod apply_rounds;
mod bytes;
mod checkpoints;
mod cluster;
mod cluster_faults;
mod contract;
mod contradiction;
mod crash;
mod damage;
mod disk;
mod flushes;
mod members;
mod memory;
mod places;
mod read_errors;
mod read_index;
mod reads;
mod snapshots;
mod space;
mod stalls;
mod support;
mod support_cluster;
mod support_disk;
mod transfer;
mod writer;
