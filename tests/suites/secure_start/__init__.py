"""The test of the secure start, and the clients that the upgrade test shares with it."""
