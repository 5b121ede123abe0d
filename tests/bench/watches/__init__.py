"""The benchmark `watches`."""
