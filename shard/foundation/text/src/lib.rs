//! Decodes text.
