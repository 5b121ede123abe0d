//! Disaster recovery. Each module runs a runbook of the manual (`caucus_tests::runbook`) on a
//! cluster with TLS and users (`caucus_tests::site`).

mod addresses;
mod backup_chain;
mod corruption;
mod credentials;
mod divergence;
mod group;
mod lost_disk;
mod lost_writes;
mod majority;
mod survivor;
mod tenants;
mod total_loss;
mod undo;
mod unfinished_restore;
