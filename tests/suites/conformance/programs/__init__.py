"""The programs under test. Each translates the scenarios' operations, which have the Python client's names, for one client.

A program has at most one open object: a lease, a lock, a registration or a stream. `stream.next` returns a list of values, in
which `GAP` is the report of a gap.
"""

import abc
import argparse
import asyncio
import contextlib
import os
import signal
from collections.abc import Collection
from typing import Any, ClassVar

GAP = "gap"


class ClientError(Exception):
    """An error that the program received. `is_unknown` is false if the client claims that the call had no effect."""

    def __init__(self, text: str, is_unknown: bool) -> None:
        super().__init__(text)
        self.is_unknown = is_unknown


class Program(abc.ABC):
    OPERATIONS: ClassVar[Collection[str]]
    # The writes that are never repeated, because they have no idempotency key.
    SENT_ONCE: ClassVar[Collection[str]] = ()

    def __init__(self, options: argparse.Namespace, urls: list[str]) -> None:
        self.options = options
        self.urls = ",".join(urls)
        self.children: list[Child] = []

    @abc.abstractmethod
    async def call(self, operation: str, *arguments: Any, **named: Any) -> Any: ...

    async def spawn(self, *command: object) -> Child:
        environment = {"PATH": os.defpath, "CAUCUS_ENDPOINTS": self.urls, "CAUCUS_CONTEXTS_FILE": "/dev/null/contexts.toml"}
        pipe = asyncio.subprocess.PIPE
        self.children.append(Child(await asyncio.create_subprocess_exec(
            *map(str, command), stdin=pipe, stdout=pipe, stderr=pipe, env=environment, process_group=0)))
        return self.children[-1]

    async def close(self) -> None:
        for child in self.children:
            await child.kill()


class Child:
    """A process that exchanges lines of text."""

    def __init__(self, process: asyncio.subprocess.Process) -> None:
        assert process.stdin and process.stdout
        self.process, self.stdin, self.stdout = process, process.stdin, process.stdout

    async def ask(self, line: str) -> bytes:
        if not self.stdin.is_closing():
            self.stdin.write(f"{line}\n".encode())
        return await self.stdout.readline()

    async def kill(self) -> None:
        self.stdin.close()
        if self.process.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)
        await self.process.wait()
