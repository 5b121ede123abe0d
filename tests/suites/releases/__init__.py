"""The test that opens the data directories of all releases."""
