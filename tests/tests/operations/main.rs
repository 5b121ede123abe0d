//! Cluster administration: deployment, membership, backups, TLS and monitoring.

mod backup;
mod bootstrap;
mod colocation;
mod daemon;
mod deployment;
mod discovery;
mod health;
mod leader_zone;
mod membership;
mod metrics;
mod monitoring;
mod redundancy;
mod restart;
mod routes;
mod splits;
mod startup;
mod tls;
mod tls_renewal;
mod traces;
