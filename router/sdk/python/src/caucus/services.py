"""Service registration and discovery."""

import json
from collections.abc import Iterable
from dataclasses import KW_ONLY, asdict, dataclass, fields, replace
from typing import Any

from caucus import _clock
from caucus._arguments import checked_methods
from caucus._encoding import Fields, present, segment
from caucus._ownership import Registrar
from caucus._request import Consistency, Request
from caucus._transport import Api, Transport
from caucus.registrations import AsyncRegistration, Status
from caucus.resources import opens
from caucus.streams import AsyncStream, StateSource, open_stream


@dataclass(frozen=True)
class Instance:
    id: str
    address: str
    port: int
    tags: list[str]
    metadata: Any
    status: Status
    note: str
    weight: int = 1
    maintenance: str | None = None
    """The reason, which can be empty, while the instance is in maintenance."""


@dataclass(frozen=True)
class HealthCheck:
    """A check that the cluster runs, with exactly one of `http`, `https`, `tcp` and `grpc`. The times are in seconds."""

    http: str | None = None
    """The path of an HTTP check."""
    tcp: int | None = None
    """The port of a TCP check."""
    interval: int = 10
    timeout: int | None = None
    _: KW_ONLY
    https: str | None = None
    """The path of an HTTPS check."""
    grpc: str | None = None
    """The service name for gRPC's health protocol. An empty name checks the whole server."""
    port: int | None = None
    """The port of an HTTP, HTTPS or gRPC check, if it differs from the instance's port."""
    tls: bool = False
    """Whether a gRPC check uses TLS."""
    tls_server_name: str | None = None
    tls_skip_verify: bool = False
    failures: int = 1
    """The consecutive failures that make the instance critical."""
    successes: int = 1
    """The consecutive successes that make a critical instance healthy."""


def _read_instances(message: Fields) -> list[Instance]:
    names = [field.name for field in fields(Instance)]
    return [Instance(**{name: found[name] for name in names if name in found}) for found in message["instances"]]


class _InstanceSource(StateSource[list[Instance]]):
    """Builds complete lists from the first list and the later changes."""

    def __init__(self, request: Request) -> None:
        super().__init__(request, ("instances", "changed"), self._apply)
        # The application can modify a delivered instance, so each list is decoded from text.
        self._known: dict[str, str] = {}

    def reconnected(self) -> None:
        # Only the first list may be stale, because another node could take the stream back in time.
        self.request = replace(self.request, query=({} if self._previous else self.request.query) | {"changes": True})

    def _apply(self, message: Fields) -> list[Instance]:
        if message["event"] == "instances":
            self._known.clear()
        for removed in message.get("removed", ()):
            self._known.pop(removed, None)
        self._known.update((found["id"], json.dumps(found)) for found in message["instances"])
        return _read_instances({"instances": [json.loads(text) for _, text in sorted(self._known.items())]})


@checked_methods
class AsyncServices(Api):
    """A read with `consistency="serializable"` needs no quorum, and can be stale."""

    def __init__(self, transport: Transport) -> None:
        super().__init__(transport)
        self._registrar = Registrar(transport)

    @opens
    async def register(
        self,
        service: str,
        instance: str,
        address: str,
        port: int,
        *,
        tags: Iterable[str] = (),
        metadata: object = None,
        ttl: int = 30,
        check: HealthCheck | None = None,
        critical_after: int | None = None,
        weight: int = 1,
    ) -> AsyncRegistration:
        """Registers an instance until the registration is closed. The call supersedes another registration of the ID."""
        path = f"/v1/services/{segment(service)}/{segment(instance)}"
        body = present(address=address, port=port, tags=list(tags), metadata=metadata, critical_after=critical_after)
        body |= {"weight": weight} | ({"ttl": ttl} if check is None else {"check": present(**asdict(check))})
        sent = _clock.now()
        done = await self._transport.send(Request("PUT", path, json=body).recorded())
        warnings, revision = done.get("warnings", ()), done.get("revision", 0)
        return AsyncRegistration(self._transport, path, body, sent, warnings, revision=revision, registrar=self._registrar)

    async def instances(
        self, service: str, *, healthy: bool = False, tag: str | None = None, consistency: Consistency | None = None
    ) -> list[Instance]:
        """Lists the instances of a service. `healthy` omits the critical ones."""
        request = Request("GET", f"/v1/services/{segment(service)}", {"healthy": healthy, "tag": tag})
        return _read_instances(await self._transport.send(request.with_consistency(consistency)))

    @opens
    async def watch(self, service: str, *, consistency: Consistency | None = None) -> AsyncStream[list[Instance]]:
        """Streams the current instances, and the full list again after each change."""
        request = Request("GET", f"/v1/services/{segment(service)}/watch").with_consistency(consistency)
        return await open_stream(self._transport, _InstanceSource(request))
