"""The benchmark `overload`."""
