"""Runs the examples of the manual."""

import re
from pathlib import Path

from caucus import Client
from cluster import Cluster

PAGE = Path(__file__).parents[4] / "docs/use/python.md"


def test_a_worker_gives_up_on_a_bad_message(client: Client) -> None:
    (example,) = re.findall(r"```python\n(.*?)```", PAGE.with_name("coordination.md").read_text(), re.DOTALL)
    # Other tests use the topic of the example on the same cluster.
    example = example.replace('"jobs', '"retried-jobs')
    client.topics.create_consumer("retried-jobs", "workers", shared=True)
    client.topics.publish("retried-jobs", "bad", "good")
    seen = []

    def process(value: str) -> None:
        seen.append(value)
        if value == "bad":
            raise ValueError(value)

    # The loop ends when the consumer stays empty.
    exec(example.replace("visible=60, wait=600", "visible=1, wait=2"), {"client": client, "process": process})  # noqa: S102
    assert sorted(seen) == ["bad"] * 3 + ["good"]
    assert [message.value for message in client.topics.read("retried-jobs-failed")] == ["bad"]


def test_the_examples_run(node: Cluster) -> None:
    examples = re.findall(r"```python\n(.*?)```", PAGE.read_text(), re.DOTALL)
    assert len(examples) >= 5
    program = "\n".join(examples).replace("http://localhost:7400", node.endpoints[0])
    exec(compile(program, PAGE, "exec"), {})  # noqa: S102
