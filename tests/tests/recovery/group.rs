//! A group without a quorum continues from a surviving replica.
