"""Test suites with their own programs."""
