//! A mistaken write or delete is reverted.
