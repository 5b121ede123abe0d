"""The conformance suite of the clients."""
