"""Libraries that the tests share."""
