"""The asyncio client."""

import copy
import math
from collections.abc import Callable, Sequence
from typing import Self, TypedDict, Unpack

from caucus._arguments import check
from caucus._hints import HintPolicy, Hints
from caucus._http import Pool
from caucus._options import FilePath, TlsFiles, authorization, parse_endpoints
from caucus._transport import TIMEOUT_DEFAULT, Transport
from caucus.config import AsyncConfig
from caucus.coordination import CoordinationApi
from caucus.keys import KeyApi
from caucus.resources import AsyncResource
from caucus.services import AsyncServices
from caucus.topics import AsyncTopics


class ClientOptions(TypedDict, total=False):
    timeout: float
    """The time limit of each request in seconds, including its retries. The default is 10."""
    wait_for_cluster: bool
    """Whether calls wait until a node has been ready once. Only the `wait` of a lock or a campaign limits that time."""
    user: str | None
    password: str | None
    token: str | None
    ca: FilePath | None
    """The PEM file that replaces the system's trusted CAs."""
    cert: FilePath | None
    """The PEM file with the client certificate for mutual TLS."""
    key: FilePath | None
    hints: HintPolicy
    """Whether key requests follow node hints to the configured endpoints, which is the default.

    A function of a host and a port allows further addresses, which then receive the credentials.
    """


class AsyncClient(KeyApi, CoordinationApi, AsyncResource):
    """A client of a cluster, for use in one event loop."""

    def __init__(self, endpoints: str | Sequence[str], **options: Unpack[ClientOptions]) -> None:
        """Creates a client without connecting. `endpoints` is a sequence or a comma-separated list of URLs."""
        if unknown := options.keys() - ClientOptions.__optional_keys__:
            raise TypeError(f"unknown options: {', '.join(sorted(unknown))}")
        given = {name: check(f"`{name}`", ClientOptions.__annotations__[name], value) for name, value in options.items()}
        timeout = given.get("timeout", TIMEOUT_DEFAULT)
        if not 0.01 <= timeout < math.inf:
            raise ValueError("`timeout` must be finite and at least 0.01")
        files = [given.get(name) for name in ("ca", "cert", "key")]
        tls = None if files == [None] * 3 else TlsFiles(*files)
        headers = authorization(given.get("user"), given.get("password"), given.get("token"))
        bases = parse_endpoints(check("`endpoints`", str | Sequence[str], endpoints), "https" if tls else "http")
        policy = given.get("hints", True)
        waits = given.get("wait_for_cluster", False)
        self._new_transport: Callable[[], Transport]
        self._new_transport = lambda: Transport(Pool(bases, headers, tls), timeout, Hints(bases, policy), waits)
        self._reset()

    def _reset(self) -> None:
        self._transport = self._new_transport()
        self.config = AsyncConfig(self._transport)
        self.services = AsyncServices(self._transport)
        self.topics = AsyncTopics(self._transport)

    def _unconnected_copy(self) -> Self:
        client = copy.copy(self)
        client._reset()
        return client

    async def close(self) -> None:
        """Ends all streams and keepalives. Leases, locks and registrations that are still open expire after their TTL."""
        await self._transport.close()
