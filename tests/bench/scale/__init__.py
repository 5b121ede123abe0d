"""The benchmark `scale`. `command` is its entry point."""
