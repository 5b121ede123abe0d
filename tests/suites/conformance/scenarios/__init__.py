"""The scenarios. In their requests and arguments, `NAME` stands for the unique name of the case."""

from suites.conformance.scenarios import calls, holders, streams, waits

# The streams are the first to continue in an outage, so their time limit counts from its start.
SCENARIOS = {scenario.name: scenario for module in (streams, holders, waits, calls) for scenario in module.SCENARIOS}
