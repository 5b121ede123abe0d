//! A node restarts with an empty disk.
