//! A new cluster restores the backups of a lost one.
