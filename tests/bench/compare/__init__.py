"""The benchmark `compare`. `command` is its entry point."""
