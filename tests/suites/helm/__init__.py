"""The tests of the Helm chart: `run` installs it on a real API server, and `lint` checks it without a cluster."""
