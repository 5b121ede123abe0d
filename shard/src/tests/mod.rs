//! Whole groups on nodes of this process: memory engines, real sockets on loopback, and an oracle that
//! does what the test says.

mod deadlines;
mod idempotency_keys;
mod impossible;
mod leaders;
mod limits;
mod oracle;
mod order;
mod reach;
mod reads;
mod replicas;
mod requests;
mod rules;
mod scans;
mod spared;
mod support;
mod transactions;
mod watches;
