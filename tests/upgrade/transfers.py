"""A background load of cross-group transfers that checks atomicity and durability while nodes restart."""

import base64
import json
import random
import threading
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Self

from lib.pyharness.system import REQUEST_ERRORS, Failed

ACCOUNTS = 16
BALANCE = 100
CLIENTS = 4
PAUSE_S = 0.01
PROGRESS_WITHIN_S = 60


def encoded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def account(number: int) -> str:
    """Each account has its own directory, so most transfers span groups."""
    return encoded(f"/bank{number}/balance")


def put(key: str, balance: int, changes: int) -> dict[str, Any]:
    return {"requestPut": {"key": key, "value": encoded(f"{balance} {changes}")}}


class Transfers:
    """Clients that read all accounts in one snapshot and then move money between two of them."""

    def __init__(self, endpoints: list[str]) -> None:
        self.endpoints = endpoints
        self.acknowledged = [0] * CLIENTS
        self.unknown = [0] * CLIENTS
        self.stopped = threading.Event()
        self.pool = ThreadPoolExecutor(CLIENTS)

    def __enter__(self) -> Self:
        self.txn({"success": [put(account(number), BALANCE, 0) for number in range(ACCOUNTS)]}, self.endpoints[0])
        self.clients = [self.pool.submit(self.run, client) for client in range(CLIENTS)]
        return self

    def __exit__(self, *_: object) -> None:
        self.stopped.set()
        self.pool.shutdown()

    def txn(self, request: object, endpoint: str) -> dict[str, Any]:
        body = json.dumps(request).encode()
        sent = urllib.request.Request(f"http://{endpoint}/v3/kv/txn", body, {"content-type": "application/json"})
        with urllib.request.urlopen(sent, timeout=10) as answer:
            response: dict[str, Any] = json.load(answer)
        return response

    def audit(self, endpoint: str) -> list[tuple[int, int, str]]:
        """Returns each account's balance, number of changes and revision, after checking them."""
        acknowledged = sum(self.acknowledged)
        reads = [{"requestRange": {"key": account(number)}} for number in range(ACCOUNTS)]
        accounts = []
        for response in self.txn({"success": reads}, endpoint)["responses"]:
            pair = response["response_range"]["kvs"][0]
            balance, changes = map(int, base64.b64decode(pair["value"]).split())
            if int(pair["version"]) != changes + 1:
                raise Failed(f"an account has version {pair['version']} after {changes} transfers")
            accounts.append((balance, changes, pair["mod_revision"]))
        if sum(balance for balance, _, _ in accounts) != ACCOUNTS * BALANCE:
            raise Failed(f"a snapshot contains half of a transfer: {accounts}")
        if sum(changes for _, changes, _ in accounts) < 2 * acknowledged:
            raise Failed(f"a snapshot lacks some of the {acknowledged} acknowledged transfers")
        return accounts

    def run(self, client: int) -> None:
        choices = random.Random(client)
        while not self.stopped.wait(PAUSE_S):
            endpoint = choices.choice(self.endpoints)
            try:
                accounts = self.audit(endpoint)
            except REQUEST_ERRORS:
                continue
            request: dict[str, list[object]] = {"compare": [], "success": []}
            for number, amount in zip(choices.sample(range(ACCOUNTS), 2), (-1, 1), strict=True):
                balance, changes, revision = accounts[number]
                request["compare"].append({"key": account(number), "target": "MOD", "mod_revision": revision})
                request["success"].append(put(account(number), balance + amount, changes + 1))
            try:
                self.acknowledged[client] += bool(self.txn(request, endpoint).get("succeeded"))
            except REQUEST_ERRORS:
                self.unknown[client] += 1

    def await_progress(self) -> None:
        """Waits until each client has committed another transfer. Raises the error of a client that has failed."""
        before, deadline = list(self.acknowledged), time.monotonic() + PROGRESS_WITHIN_S
        while any(now == then for now, then in zip(self.acknowledged, before, strict=True)):
            for client in self.clients:
                if client.done():
                    client.result()
            if time.monotonic() > deadline:
                raise Failed(f"a client has not committed a transfer for {PROGRESS_WITHIN_S} s")
            time.sleep(PAUSE_S)

    def finish(self) -> str:
        """Stops the clients, checks the final state through each node, and returns a summary."""
        self.stopped.set()
        for client in self.clients:
            client.result()
        acknowledged, unknown = sum(self.acknowledged), sum(self.unknown)
        for endpoint in self.endpoints:
            if sum(changes for _, changes, _ in self.audit(endpoint)) > 2 * (acknowledged + unknown):
                raise Failed("more transfers were applied than were acknowledged or interrupted")
        return f"all {acknowledged} acknowledged transfers are intact; {unknown} more got an error or no response"
