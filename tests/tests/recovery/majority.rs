//! The data directory of one surviving node becomes a backup.
