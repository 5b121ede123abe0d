//! Checks every client operation against permissions, ACLs, quotas, user limits and the audit log (`README.md`).

mod cases;
mod clients;
mod inventory;
mod messages;
mod node;
mod policy;
mod table;
mod trials;
mod znodes;
