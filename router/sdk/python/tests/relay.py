"""An HTTP relay that replaces the responses of a node, for example with those of a node without a quorum."""

import contextlib
from collections.abc import AsyncIterator, Callable

import aiohttp
from aiohttp import web
from yarl import URL

from cluster import HOST

Rule = Callable[[web.BaseRequest], web.Response | None]
"""Returns the response that replaces the node's, if any."""


def problem(status: int, code: str, retry_after: int = 0) -> web.Response:
    body = {"code": code, "status": status, "retryable": status == 503}
    return web.json_response(
        body, status=status, headers={"Retry-After": str(retry_after)}, content_type="application/problem+json"
    )


def unchanged(_: web.BaseRequest) -> None:
    return None


def outage(_: web.BaseRequest) -> web.Response:
    """A pause beyond the client's timeout fails a request at once."""
    return problem(503, "unavailable", retry_after=3600)


def without_quorum(request: web.BaseRequest) -> web.Response | None:
    return None if request.query.get("consistency") == "serializable" else outage(request)


class Relay:
    def __init__(self, target: str, rule: Rule = unchanged) -> None:
        self.endpoint = ""
        self.rule = rule
        self.after: Rule = unchanged
        """The rule that applies after the node has executed a request."""
        self.revision_excess = 0
        """The amount by which the header `Caucus-Revision` exceeds the revision of a write, as it seems to after a restore."""
        self.drops_keys = False
        """Whether requests lose their idempotency keys, which a cluster ignores during an alarm."""
        self.requests: list[str] = []
        self._target = target

    @contextlib.asynccontextmanager
    async def serve(self) -> AsyncIterator[Relay]:
        runner = web.ServerRunner(web.Server(self._handle, handler_cancellation=True), shutdown_timeout=0.1)
        await runner.setup()
        async with aiohttp.ClientSession() as self._session:
            try:
                await web.TCPSite(runner, HOST, 0).start()
                self.endpoint = f"{HOST}:{runner.addresses[0][1]}"
                yield self
            finally:
                await runner.cleanup()

    async def _handle(self, request: web.BaseRequest) -> web.StreamResponse:
        self.requests.append(f"{request.method} {request.path}")
        if (refusal := self.rule(request)) is not None:
            return refusal
        url = URL(self._target + request.raw_path, encoded=True)
        headers = {name: value for name, value in request.headers.items() if name != "Idempotency-Key" or not self.drops_keys}
        async with self._session.request(request.method, url, data=await request.read(), headers=headers) as found:
            if (replacement := self.after(request)) is not None:
                return replacement
            response = web.StreamResponse(status=found.status, headers={"Content-Type": found.content_type})
            if revision := found.headers.get("Caucus-Revision"):
                response.headers["Caucus-Revision"] = str(int(revision) + self.revision_excess)
            await response.prepare(request)
            async for chunk in found.content.iter_any():
                await response.write(chunk)
            return response
