"""Tests that run real applications on Caucus. Each is a subcommand of `run`."""
