"""Runs the examples of the manual."""

import re
from pathlib import Path

from cluster import Cluster

PAGE = Path(__file__).parents[4] / "docs/use/python.md"


def test_the_examples_run(node: Cluster) -> None:
    examples = re.findall(r"```python\n(.*?)```", PAGE.read_text(), re.DOTALL)
    assert len(examples) >= 5
    program = "\n".join(examples).replace("http://localhost:7400", node.endpoints[0])
    exec(compile(program, PAGE, "exec"), {})  # noqa: S102
