"""The benchmark `split`. `command` is its entry point."""
