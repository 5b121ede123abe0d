"""A client for the Caucus coordination service: `Client` is synchronous, and `AsyncClient` is for asyncio."""

from caucus import txn
from caucus.client import AsyncClient, ClientOptions
from caucus.config import AsyncConfig, ConfigEntry, ConfigSchema, ConfigUpdate
from caucus.coordination import Leader
from caucus.errors import (
    AuthenticationError,
    CaucusError,
    ClosedError,
    CompactedError,
    ConditionFailedError,
    LimitError,
    LostError,
    NotAcquiredError,
    NotFoundError,
    PermissionDeniedError,
    RequestTimeoutError,
    ResultsForgottenError,
    SchemaViolationError,
    ServerError,
    TLSError,
    TransportError,
    UnavailableError,
    Violation,
)
from caucus.leases import AsyncLease
from caucus.locks import AsyncLeadership, AsyncLock
from caucus.records import Record
from caucus.services import AsyncRegistration, AsyncServices, HealthCheck, Instance
from caucus.streams import AsyncListing, AsyncStream
from caucus.sync import Client, Config, Leadership, Lease, Listing, Lock, Registration, Services, Stream, Topics
from caucus.topics import AsyncTopics, Message
from caucus.txn import TxnResult
from caucus.watches import Change, WatchEvent

__all__ = [
    "AsyncClient",
    "AsyncConfig",
    "AsyncLeadership",
    "AsyncLease",
    "AsyncListing",
    "AsyncLock",
    "AsyncRegistration",
    "AsyncServices",
    "AsyncStream",
    "AsyncTopics",
    "AuthenticationError",
    "CaucusError",
    "Change",
    "Client",
    "ClientOptions",
    "ClosedError",
    "CompactedError",
    "ConditionFailedError",
    "Config",
    "ConfigEntry",
    "ConfigSchema",
    "ConfigUpdate",
    "HealthCheck",
    "Instance",
    "Leader",
    "Leadership",
    "Lease",
    "LimitError",
    "Listing",
    "Lock",
    "LostError",
    "Message",
    "NotAcquiredError",
    "NotFoundError",
    "PermissionDeniedError",
    "Record",
    "Registration",
    "RequestTimeoutError",
    "ResultsForgottenError",
    "SchemaViolationError",
    "ServerError",
    "Services",
    "Stream",
    "TLSError",
    "Topics",
    "TransportError",
    "TxnResult",
    "UnavailableError",
    "Violation",
    "WatchEvent",
    "txn",
]
