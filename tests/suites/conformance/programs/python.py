"""The two forms of the Python client."""

import argparse
import asyncio
import importlib
import inspect
import operator
from collections.abc import Callable
from typing import Any

from suites.conformance.programs import GAP, ClientError, Program


def package() -> Any:
    """Imports the client late, because an option selects its directory."""
    return importlib.import_module("caucus")


def values(items: Any) -> list[Any]:
    return [item.value for item in items]


def message_values(message: Any) -> list[Any]:
    return [GAP, message.value] if message.skipped or getattr(message, "recreated", False) else [message.value]


STREAMS: dict[str, Callable[[Any], list[Any]]] = {
    "watch": lambda event: values(change.record for change in event.changes),
    "observe": lambda leader: [leader and leader.value],
    "config.watch": lambda update: values(update.entries),
    "config.watch_effective": lambda state: values(state.entries.values()),
    "services.watch": lambda instances: [instance.port for instance in instances],
    "topics.subscribe": message_values,
    "topics.consume": message_values,
}
RESULTS: dict[str, Callable[[Any], Any]] = {
    **dict.fromkeys(("put", "delete", "delete_prefix", "increment", "compact", "config.put", "config.delete", "config.rollback",
                     "config.schemas", "config.delete_schema", "topics.set_retention", "topics.delete", "topics.ack",
                     "topics.seek", "topics.create_consumer", "topics.delete_consumer", "lease.is_alive", "lease.wait_lost",
                     "lease.close", "lock.is_held", "lock.wait_lost", "lock.proclaim", "lock.close", "registration.set_status",
                     "registration.set_maintenance", "registration.end_maintenance", "registration.is_superseded",
                     "registration.close", "config.validate"), lambda result: result),
    **dict.fromkeys(("get", "leader", "config.get"), lambda found: found and found.value),
    **dict.fromkeys(("items", "config.items", "topics.read", "topics.fetch"), values),
    **dict.fromkeys(("topics.publish", "topics.offsets"), list),
    **dict.fromkeys(("lock", "campaign"), lambda lock: lock.token),
    **dict.fromkeys(("services.register", "config.set_schema", *STREAMS), lambda _: None),
    "lease": lambda lease: lease.id,
    "transact": lambda done: [done.succeeded, *(result.records[0].value for result in done.results)],
    "config.publish": lambda versions: list(versions.values()),
    "config.history": lambda entries: [entry.version for entry in entries],
    "config.effective": lambda entries: values(entries.values()),
    "config.get_raw": lambda content: content.decode(),
    "config.get_schema": lambda found: found.schema,
    "services.instances": lambda instances: [instance.port for instance in instances],
}


class AsyncioProgram(Program):
    OPERATIONS = (*RESULTS, "watch_initial", "stream.next")
    CLASS = "AsyncClient"

    def __init__(self, options: argparse.Namespace, urls: list[str]) -> None:
        super().__init__(options, urls)
        self.client = getattr(package(), self.CLASS)(urls, timeout=options.timeout)
        self.opened: Any = None
        self.results = dict(RESULTS)

    async def invoke(self, function: Callable[[], Any]) -> Any:
        result = function()
        return await result if inspect.isawaitable(result) else [item async for item in result]

    async def call(self, operation: str, *arguments: Any, **named: Any) -> Any:
        if operation == "watch_initial":
            return await self.call("watch", *arguments, initial=True)
        owner, _, name = operation.rpartition(".")
        is_opened = owner in ("lease", "lock", "registration", "stream")
        member = getattr(self.opened, name) if is_opened else operator.attrgetter(operation)(self.client)
        if operation == "transact":
            txn = package().txn
            arguments = (map(txn.Compare, arguments[0]["if"]), map(txn.Operation, arguments[0]["then"]))
        try:
            result = await self.invoke(lambda: member(*arguments, **named)) if callable(member) else member
        except package().CaucusError as error:
            raise ClientError(f"{type(error).__name__}: {error}", error.outcome == "unknown") from None
        if hasattr(result, "close"):
            self.opened = result
        if operation in STREAMS:
            self.results["stream.next"] = STREAMS[operation]
        return self.results[operation](result)

    async def close(self) -> None:
        await self.invoke(self.client.close)


class BlockingProgram(AsyncioProgram):
    CLASS = "Client"

    async def invoke(self, function: Callable[[], Any]) -> Any:
        def run() -> Any:
            try:
                result = function()
            except StopIteration:
                # A future cannot hold `StopIteration`.
                raise StopAsyncIteration from None
            return list(result) if isinstance(result, package().Listing) else result

        return await asyncio.to_thread(run)
