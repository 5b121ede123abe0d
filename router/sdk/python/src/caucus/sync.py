"""The synchronous client. Each class forwards to its asyncio form, which runs in the client's background thread."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Self, Unpack, cast

from caucus._arguments import checked
from caucus._blocking import ClientPart, Facade, Resource, blocking, wrapping
from caucus._blocks import Blocks
from caucus._loop_thread import LoopThread, Owner
from caucus._threads import deferred
from caucus.client import AsyncClient, ClientOptions
from caucus.config import AsyncConfig
from caucus.config_entries import ConfigEntry, ConfigUpdate
from caucus.coordination import Leader
from caucus.errors import ClosedError
from caucus.leases import AsyncLease
from caucus.live_config import AsyncLiveConfig, ConfigState
from caucus.locks import AsyncLeadership, AsyncLock
from caucus.records import Record
from caucus.registrations import AsyncRegistration
from caucus.services import AsyncServices, Instance
from caucus.streams import AsyncListing, AsyncStream
from caucus.topics import AsyncTopics, Message
from caucus.txn import Compare
from caucus.watches import WatchEvent


class Listing[T](Facade[AsyncListing[T]]):
    """An iterable that holds one page in memory."""

    def next_page(self) -> list[T] | None:
        """Returns the next page, or `None` after the last one. A failed call can be repeated."""
        return self._thread.run(self._inner.next_page)

    def __iter__(self) -> Iterator[T]:
        while (page := self.next_page()) is not None:
            yield from page


class Stream[T](Resource[AsyncStream[T]]):
    """An iterator that retries transient failures until it is closed. Another thread can close it to end the iteration."""

    def next(self, timeout: float | None = None) -> T:
        """Returns the next item. After a `TimeoutError`, the stream remains usable."""
        try:
            return self._thread.run(lambda: self._inner.next(timeout))
        except StopAsyncIteration:
            raise StopIteration from None
        except ClosedError:
            # Only `close` ends the iteration. A fork or a failed thread is an error.
            if self._thread.is_closed:
                raise StopIteration from None
            raise

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        return self.next()


class LiveConfig(Stream[ConfigState]):
    """The latest state of merged layers. As a stream, it delivers the first state and then each change.

    A slow reader receives only the latest state. A read raises a permanent error once, and the view keeps retrying.
    """

    @property
    def state(self) -> ConfigState:
        """The latest state. The property sends no request, and raises `ClosedError` if a forked child has inherited it open."""
        return cast("AsyncLiveConfig", self._inner).state


def _add_callback(thread: LoopThread, add: Callable[[Callable[[], object]], None], callback: Callable[[], object]) -> None:
    async def call() -> None:
        add(callback)

    thread.run(call)


class _Losable[L: AsyncLease | AsyncLock](Resource[L]):
    def wait_lost(self, timeout: float | None = None) -> bool:
        """Returns `True` when the object is lost or closed, or `False` after the timeout."""
        thread, inner = self._bind()
        with suppress(ClosedError):
            return thread.run(lambda: inner.wait_lost(timeout))
        return True

    @checked
    def on_lost(self, callback: Callable[[], object]) -> None:
        """Calls `callback` once, in a new thread, if the object is lost before it is closed."""
        thread, inner = self._bind()
        _add_callback(thread, inner.on_lost, deferred("caucus-on-lost", callback))


class Lease(_Losable[AsyncLease]):
    """A lease that is kept alive until it is closed or lost. Closing it deletes its keys."""

    @property
    def id(self) -> str:
        return self._inner.id

    @property
    def is_alive(self) -> bool:
        return self._inner.is_alive

    @property
    def end_reason(self) -> str | None:
        """The reason why the lease may have ended, or `None` while it is valid."""
        return self._inner.end_reason


class Lock(_Losable[AsyncLock]):
    """A held lock. Closing it releases the lock, and raises `LostError` if it was lost earlier.

    The first `with` block uses this acquisition, and each later one acquires the lock again. Within a block, the object refers
    to the acquisition of that block.
    """

    def __init__(self, thread: LoopThread, inner: AsyncLock) -> None:
        super().__init__(thread, inner)
        self._blocks: Blocks[Lock] = Blocks()

    def _bind(self) -> tuple[LoopThread, AsyncLock]:
        lock = self._blocks.current() or self
        return lock._thread, lock._inner

    def __enter__(self) -> Self:
        thread = self._thread.current(self._owner)
        inner = thread.run(lambda: self._inner._for_block(thread.client._transport))
        lock = self if inner is self._inner else type(self)(thread, inner)
        self._blocks.enter(lock)
        return lock

    def __exit__(self, *exception: object) -> None:
        Resource.__exit__(self._blocks.leave() or self, *exception)

    def close(self) -> None:
        """Releases the lock. Further calls have no effect."""
        Resource.__exit__(self._blocks.current() or self, None, None, None)

    @property
    def key(self) -> str:
        return self._bind()[1].key

    @property
    def token(self) -> int:
        """The fencing token, which increases with each holder."""
        return self._bind()[1].token

    @property
    def fence(self) -> Compare:
        """A comparison that is true only while the lock is held."""
        return self._bind()[1].fence

    @property
    def is_held(self) -> bool:
        """Whether the lock is still held, as far as this process knows. The property sends no request."""
        return self._bind()[1].is_held

    @property
    def lease(self) -> Lease:
        thread, inner = self._bind()
        return Lease(thread, inner.lease)


class Leadership(Lock):
    """The leadership of an election. Closing it resigns."""

    def proclaim(self, value: object) -> None:
        """Replaces the leader's JSON value. Raises `LostError` if the leadership has ended."""
        thread, inner = self._bind()
        thread.run(lambda: cast("AsyncLeadership", inner).proclaim(value))


class Registration(Resource[AsyncRegistration]):
    """A registered instance. Closing it deregisters the instance, unless another registration holds the ID."""

    set_status = blocking(AsyncRegistration.set_status)
    set_maintenance = blocking(AsyncRegistration.set_maintenance)
    end_maintenance = blocking(AsyncRegistration.end_maintenance)

    @property
    def is_superseded(self) -> bool:
        """Whether another registration holds the ID, as far as this process knows. The property sends no request."""
        return self._inner.is_superseded

    @checked
    def on_superseded(self, callback: Callable[[], object]) -> None:
        """Calls `callback` once, in a new thread, if another registration takes the ID before this one is closed."""
        _add_callback(self._thread, self._inner.on_superseded, deferred("caucus-on-superseded", callback))

    @property
    def warnings(self) -> tuple[str, ...]:
        """The server's warnings about the registration, such as a name that DNS cannot serve."""
        return self._inner.warnings


class Config(ClientPart[AsyncConfig]):
    _ATTRIBUTE = "config"

    get = blocking(AsyncConfig.get)
    get_raw = blocking(AsyncConfig.get_raw)
    put = blocking(AsyncConfig.put)
    delete = blocking(AsyncConfig.delete)
    rollback = blocking(AsyncConfig.rollback)
    publish = blocking(AsyncConfig.publish)
    effective = blocking(AsyncConfig.effective)
    get_schema = blocking(AsyncConfig.get_schema)
    set_schema = blocking(AsyncConfig.set_schema)
    delete_schema = blocking(AsyncConfig.delete_schema)
    validate = blocking(AsyncConfig.validate)
    schemas = wrapping(AsyncConfig.schemas, Listing[str])
    items = wrapping(AsyncConfig.items, Listing[ConfigEntry])
    history = wrapping(AsyncConfig.history, Listing[ConfigEntry])
    watch = wrapping(AsyncConfig.watch, Stream[ConfigUpdate])
    watch_effective = wrapping(AsyncConfig.watch_effective, LiveConfig)


class Services(ClientPart[AsyncServices]):
    _ATTRIBUTE = "services"

    register = wrapping(AsyncServices.register, Registration)
    instances = blocking(AsyncServices.instances)
    watch = wrapping(AsyncServices.watch, Stream[list[Instance]])


class Topics(ClientPart[AsyncTopics]):
    _ATTRIBUTE = "topics"

    publish = blocking(AsyncTopics.publish)
    offsets = blocking(AsyncTopics.offsets)
    read = blocking(AsyncTopics.read)
    subscribe = wrapping(AsyncTopics.subscribe, Stream[Message])
    set_retention = blocking(AsyncTopics.set_retention)
    delete = blocking(AsyncTopics.delete)
    create_consumer = blocking(AsyncTopics.create_consumer)
    delete_consumer = blocking(AsyncTopics.delete_consumer)
    consume = wrapping(AsyncTopics.consume, Stream[Message])
    fetch = blocking(AsyncTopics.fetch)
    ack = blocking(AsyncTopics.ack)
    seek = blocking(AsyncTopics.seek)


class Client(Resource[AsyncClient]):
    """A thread-safe client of a cluster, with the arguments and methods of `AsyncClient`.

    A forked child can use the client, but not the streams, leases, locks and registrations that its parent has opened.
    """

    def __init__(self, endpoints: str | Sequence[str], **options: Unpack[ClientOptions]) -> None:
        # Invalid arguments must fail before the thread starts.
        inner, owner = AsyncClient(endpoints, **options), Owner()
        super().__init__(LoopThread(inner, owner), inner)

    def _bind(self) -> tuple[LoopThread, AsyncClient]:
        thread = self._thread.current(self._owner)
        return thread, thread.client

    get = blocking(AsyncClient.get)
    put = blocking(AsyncClient.put)
    delete = blocking(AsyncClient.delete)
    delete_prefix = blocking(AsyncClient.delete_prefix)
    increment = blocking(AsyncClient.increment)
    items = wrapping(AsyncClient.items, Listing[Record])
    transact = blocking(AsyncClient.transact)
    compact = blocking(AsyncClient.compact)
    watch = wrapping(AsyncClient.watch, Stream[WatchEvent])
    lease = wrapping(AsyncClient.lease, Lease)
    lock = wrapping(AsyncClient.lock, Lock)
    campaign = wrapping(AsyncClient.campaign, Leadership)
    leader = blocking(AsyncClient.leader)
    observe = wrapping(AsyncClient.observe, Stream[Leader | None])

    @property
    def config(self) -> Config:
        return Config(self._thread, self._inner.config)

    @property
    def services(self) -> Services:
        return Services(self._thread, self._inner.services)

    @property
    def topics(self) -> Topics:
        return Topics(self._thread, self._inner.topics)

    def __exit__(self, *exception: object) -> None:
        self._thread.close()
