"""The WSGI application of `run gunicorn`. It opens its client on import, and never closes it."""

import os
from collections.abc import Callable

import caucus  # type: ignore[import-not-found]

NAME = os.environ["TEST_NAME"]
TTL_S = int(os.environ["TEST_TTL_S"])
IMPORTER = os.getpid()

client = caucus.Client(os.environ["TEST_ENDPOINTS"], timeout=30)
watch = client.watch(f"/{NAME}/unused")
held = client.lock(f"{NAME}-{IMPORTER}", ttl=TTL_S)


def count() -> object:
    """Increments a counter with separate requests, so that only the lock prevents a lost update."""
    with client.lock(NAME, ttl=TTL_S) as lock:
        record = client.get(f"/{NAME}/count")
        number = record.value + 1 if record else 1
        done = client.transact([lock.fence], [caucus.txn.put(f"/{NAME}/count", number)])
    return f"{number if done.succeeded else 0} {os.getpid()}"


def inherited() -> object:
    """Describes the watch and the lock that the import has opened."""
    try:
        watch.next(0.01)
    except (TimeoutError, caucus.ClosedError) as error:
        return f"{type(error).__name__} {held.is_held}"
    return "an event"


def importer() -> object:
    """Reports whether the importing process still holds its lock, according to the cluster."""
    return client.transact([held.fence]).succeeded


def hold() -> object:
    """Holds a lock, a leadership and a registration until `release` is called. Returns the losses."""
    with (client.watch(f"/{NAME}/release") as releases, client.services.register(NAME, "one", "127.0.0.1", 80, ttl=TTL_S),
          client.services.watch(NAME) as instances, client.lock(f"{NAME}-held", ttl=TTL_S), client.campaign(NAME, ttl=TTL_S)):
        instances.next()
        releases.next()
        try:
            return f"the registration changed: {instances.next(0.5)}"
        except TimeoutError:
            return "none"


def holding() -> object:
    return client.leader(NAME) is not None


def release() -> object:
    return client.put(f"/{NAME}/release", 1)


ROUTES = {f"/{route.__name__}": route for route in (count, inherited, importer, hold, holding, release)}


def application(environ: dict[str, str], start_response: Callable[[str, list[tuple[str, str]]], object]) -> list[bytes]:
    body = str(ROUTES[environ["PATH_INFO"]]()).encode()
    start_response("200 OK", [("Content-Length", str(len(body)))])
    return [body]
