"""Keyed writes to one group for longer than the idempotency window."""
