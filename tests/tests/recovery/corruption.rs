//! A corrupt replica is rebuilt.
