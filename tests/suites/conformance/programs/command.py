"""The command line."""

import asyncio
import dataclasses
import json
import re
from collections.abc import Callable
from typing import Any

from suites.conformance.programs import GAP, Child, ClientError, Program

# The command under a lock ignores SIGTERM, and its child process works, by echoing lines, until standard input ends.
SCRIPT_EXIT_CODE = 7
SCRIPT = f'trap "" TERM; echo $CAUCUS_LOCK_TOKEN$CAUCUS_ELECTION_TOKEN; cat; exit {SCRIPT_EXIT_CODE}'
# This prefix of the script fills the pipe of standard error, which has no reader during the hold.
FLOOD = "yes '' | head -c 1000000 >&2 & "
ECHO_S = 2
# The errors that claim that a command had no effect.
REFUSAL = re.compile(r"error: (\w*not_\w+|\w*exists|\w*condition\w*|compacted|schema_violation):")


@dataclasses.dataclass(frozen=True)
class Command:
    """`words` is a template for the arguments of the call. `read` converts the output, or each line of a stream."""

    words: str
    read: Callable[[Any], Any] = lambda _: None
    stdin: Callable[..., object] | None = None


def field(name: str) -> Callable[[Any], Any]:
    return lambda output: output[name]


def each(collection: str, name: str = "value") -> Callable[[Any], Any]:
    return lambda output: [item[name] for item in output.get(collection, ())]


def txn_values(done: Any) -> list[Any]:
    return [done["succeeded"], *(result["changed"]["value"] for result in done["results"])]


def event_values(event: Any) -> list[Any]:
    if event.get("event") == "gone":
        return [GAP]
    return [item["value"] for part in ("changes", "entries") for item in event.get(part, ())] + (
        [event["value"]] if "value" in event else [])


STREAMS = {
    "watch": Command("watch --prefix {0}", event_values),
    "watch_initial": Command("watch --prefix {0} --initial", event_values),
    "observe": Command("elect {0} --observe", event_values),
    "config.watch": Command("config watch {0}", event_values),
    "services.watch": Command("service watch {0}", each("instances", "port")),
    "topics.subscribe": Command("topic subscribe {0}", event_values),
    "topics.consume": Command("topic subscribe {0} --consumer {1}", event_values),
}
HOLDS = {"lock": Command("lock {0} --ttl {ttl} --wait {wait}"), "campaign": Command("elect {0} --ttl {ttl}")}
COMMANDS = STREAMS | HOLDS | {
    "get": Command("kv get {0}", field("value")),
    "put": Command("kv put {0} {1} --json", field("revision")),
    "delete": Command("kv del {0}", lambda output: output["deleted"] > 0),
    "delete_prefix": Command("kv del --prefix {0}", field("deleted")),
    "increment": Command("kv increment {0}", field("value")),
    "append": Command("kv append {0} {1}"),
    "items": Command("kv list {0}", each("items")),
    "history": Command("kv history {0}", each("changes")),
    "export": Command("kv export --prefix {0}", lambda lines: [line["value"] for line in lines]),
    "import": Command("kv import -", stdin=lambda key, value: {"key": key, "value": value}),
    "undo": Command("kv undo --yes --prefix {0} --to-revision {1}"),
    "compact": Command("compact {0}"),
    "transact": Command("txn - --idempotency-key once", txn_values, lambda body: body),
    "transact_without_key": Command("txn -", txn_values, lambda body: body),
    "leases.grant": Command("lease grant {1} --id {0}", field("ttl")),
    "leases.renew": Command("lease keep-alive {0} --once", field("ttl")),
    "leases.show": Command("lease show {0}", each("keys", "key")),
    "leases.list": Command("lease list --limit 1", lambda output: len(output["leases"])),
    "leases.revoke": Command("lease revoke {0}"),
    "locks.show": Command("lock {0} --show", each("holders", "owner")),
    "locks.force": Command("lock {0} --force {1}"),
    "leader": Command("elect {0} --leader", field("value")),
    "config.get": Command("config get {0}", field("value")),
    "config.put": Command("config set {0} {1}", field("version")),
    "config.delete": Command("config delete {0}", field("version")),
    "config.rollback": Command("config rollback {0} {1}", field("version")),
    "config.publish": Command("config publish -", each("published", "version"),
                              lambda values: {"set": [{"path": path, "value": value} for path, value in values.items()]}),
    "config.items": Command("config list {0}", each("entries")),
    "config.history": Command("config history {0}", each("versions", "version")),
    "config.diff": Command("config diff {0} {1} {2}", lambda output: [output["from"], output["to"]]),
    "config.effective": Command("config effective {0}", each("entries")),
    "config.get_schema": Command("config schema get {0}", field("schema")),
    "config.set_schema": Command("config schema set {0} -", stdin=lambda _, schema: schema),
    "config.delete_schema": Command("config schema delete {0}"),
    "config.schemas": Command("config schema list {0}", each("schemas", "path")),
    "config.validate": Command("config schema check {0} {1}"),
    "services.register": Command("service register {0} {1} --address {2} --port {3} --ttl {ttl}"),
    "services.register_if_absent": Command("service register {0} {1} --address {2} --port {3} --ttl {ttl} --if-absent"),
    "services.run": Command("service run {0} --id {1} --address {2} --port {3} --local-address {4} --ttl {ttl} --drain 0"),
    "services.instances": Command("service list {0}", each("instances", "port")),
    "registration.set_status": Command("service heartbeat {instance} --status {0}"),
    "registration.set_maintenance": Command("service maintenance {instance} --reason {0}"),
    "registration.close": Command("service deregister {instance}"),
    "topics.publish": Command("topic publish {0} {1} {2}", lambda done: [done["first"], done["last"]]),
    "topics.offsets": Command("topic list {0}", lambda found: list(range(found["first"], found["next"]))),
    "topics.set_retention": Command("topic keep {0} --messages {messages_max}"),
    "topics.delete": Command("topic delete {0}"),
    "topics.create_consumer": Command("topic consumer {0} {1}"),
    "topics.fetch": Command("topic fetch {0} {1} --member {2} --visible {visible}", each("messages")),
    "topics.ack": Command("topic ack {0} {1} {2}"),
}
OPTIONAL_WORDS = {"from_revision": " --from {from_revision}", "start": " --from {start}", "permits": " --permits {permits}"}


async def output_of(child: Child, success: int | None) -> bytes:
    child.stdin.close()
    output, errors = await child.process.communicate()
    if child.process.returncode == success:
        return output
    text = f"exit code {child.process.returncode}: {errors.decode().strip()}"
    assert child.process.returncode == 1, text
    raise ClientError(text, not REFUSAL.search(text))


class CommandProgram(Program):
    OPERATIONS = (*COMMANDS, "stream.next", "lock.is_held", "lock.wait_lost", "lock.close", "program.close")
    # router/sdk/README.md gives the reason.
    SENT_ONCE = ("leases.revoke",)
    instance = ""
    floods = False
    command: Command

    async def call(self, operation: str, *arguments: Any, **named: Any) -> Any:
        if operation not in COMMANDS:
            return await self.call_running(operation, self.children[-1])
        command = self.command = COMMANDS[operation]
        if operation == "services.register":
            self.instance = " ".join(arguments[:2])
        template = command.words + "".join(OPTIONAL_WORDS.get(name, "") for name in named)
        words = template.format(*arguments, instance=self.instance, **named).split()
        words += [f"--{named['kind']}"] if named.get("kind") in ("read", "write") else []
        words += [] if operation == "export" else ["-o", "json"]
        self.floods = named.get("floods", False)
        script = ["--", "sh", "-c", FLOOD * self.floods + SCRIPT] if operation in (*HOLDS, "services.run") else []
        child = await self.spawn(self.options.cli, *words, "--timeout", self.options.timeout, *script)
        if operation in (*STREAMS, "services.run"):
            return None
        if operation in HOLDS:
            return int(await child.stdout.readline() or await output_of(child, None))
        if command.stdin:
            child.stdin.write(json.dumps(command.stdin(*arguments)).encode())
        output = await output_of(child, 0)
        return command.read(map(json.loads, output.splitlines()) if operation == "export" else json.loads(output or "null"))

    async def close(self) -> None:
        """asyncio reports an exit only after the end of all pipes, so a full one needs a reader."""
        pipes = [child.process.stderr for child in self.children if self.floods]
        await asyncio.gather(super().close(), *(pipe.read() for pipe in pipes if pipe))

    async def call_running(self, operation: str, child: Child) -> Any:
        match operation:
            case "stream.next":
                return self.command.read(json.loads(await child.stdout.readline() or await output_of(child, None)))
            case "lock.is_held":
                echo = asyncio.create_task(child.ask("working"))
                # After the script has ended, the holder's last error waits for a reader, and keeps standard output open.
                if self.floods and child.process.stderr and not (await asyncio.wait([echo], timeout=ECHO_S))[0]:
                    await child.process.stderr.read()
                return bool(await echo)
            case "lock.wait_lost":
                return not await child.stdout.read()
        await output_of(child, SCRIPT_EXIT_CODE)
        return None
