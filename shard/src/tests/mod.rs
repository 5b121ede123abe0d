//! Tests of whole groups on in-process nodes, with memory engines, loopback sockets, and an oracle that the test
//! controls.

mod deadlines;
mod idempotency_keys;
mod impossible;
mod ingest;
mod leaders;
mod leases;
mod limits;
mod lock_queue;
mod lost_decision;
mod moves;
mod no_op;
mod oracle;
mod oracle_outage;
mod order;
mod other_groups;
mod read_waits;
mod reads;
mod replicas;
mod requests;
mod results;
mod rules;
mod scans;
mod support;
mod transactions;
mod watches;
