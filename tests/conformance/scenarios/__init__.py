"""The scenarios. In their requests and arguments, `NAME` stands for the unique name of the case."""

from conformance.scenarios import calls, holders, streams

SCENARIOS = {scenario.name: scenario for module in (holders, streams, calls) for scenario in module.SCENARIOS}
