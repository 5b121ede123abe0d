"""A scripted day beside a real Prometheus.

checks      expected values, and their comparison with the panels
clients     the known load
day         the script
expected    the values of the panels in a steady state
prometheus  the server, and the queries of the dashboards
"""
