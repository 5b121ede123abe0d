//! All addresses change at once.
