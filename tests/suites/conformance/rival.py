"""A second user of the cluster, which prepares a case, competes with the program and reads the outcome."""

import asyncio
import json
import time
import uuid
from typing import Any

from lib.pyharness.system import Failed
from suites.conformance.wire import Message, exchange, read_lines

RETRY_LIMIT_S = 90


class Rival:
    """The rival bypasses the proxy, and shares no code with the clients."""

    def __init__(self, endpoint: str, name: str) -> None:
        self.endpoint = endpoint
        self.name = name

    async def send(self, text: str, *absent: int) -> Any:
        """Sends `METHOD PATH [BODY]`, in which `NAME` is the name of the case. A status in `absent` returns `None`."""
        method, path, body = f"{text.replace('NAME', self.name)} ".split(" ", 2)
        body = body.strip()
        headers = {"host": self.endpoint, "content-type": "application/json", "content-length": str(len(body))}
        if method != "GET":
            headers["idempotency-key"] = uuid.uuid4().hex
        request, deadline = Message(f"{method} /v1{path} HTTP/1.1", headers, body.encode()), time.monotonic() + RETRY_LIMIT_S
        while True:
            async with exchange(self.endpoint, request) as (response, reader):
                data = b"".join([line async for line in read_lines(reader)]) if response.is_stream else response.body
            fields = json.loads(data or "{}")
            if response.status < 300:
                return fields
            if response.status in absent:
                return None
            if not fields.get("retryable") or time.monotonic() > deadline:
                raise Failed(f"the rival's request `{text}` failed: {fields}")
            await asyncio.sleep(0.5)

    async def send_all(self, *texts: str) -> None:
        for text in texts:
            await self.send(text)
