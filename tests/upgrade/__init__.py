"""The test of a rolling upgrade between two binaries."""
