"""The comparisons, operations and results of transactions."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Literal

from caucus._arguments import checked
from caucus._encoding import Fields, Key, key_fields, present, value_fields
from caucus.errors import ResultsForgottenError
from caucus.records import Record, read_record

Operator = Literal["=", "!=", "<", ">"]


@dataclass(frozen=True)
class Compare:
    """A condition of a transaction."""

    fields: Fields


@dataclass(frozen=True)
class Operation:
    """A step of a transaction."""

    fields: Fields


@checked
def exists(key: Key) -> Compare:
    return version(key, ">", 0)


@checked
def absent(key: Key) -> Compare:
    return version(key, "=", 0)


@checked
def version(key: Key, operator: Operator, operand: int) -> Compare:
    return _compare(key, operator, {"version": operand})


@checked
def revision(key: Key, operator: Operator, operand: int) -> Compare:
    return _compare(key, operator, {"revision": operand})


@checked
def create_revision(key: Key, operator: Operator, operand: int) -> Compare:
    return _compare(key, operator, {"create_revision": operand})


@checked
def number(key: Key, operator: Operator, operand: int) -> Compare:
    """Compares the value as an integer. The comparison is false for other values."""
    return _compare(key, operator, {"number": operand})


@checked
def value(key: Key, operator: Operator, operand: object) -> Compare:
    return _compare(key, operator, value_fields(operand))


@checked
def count(prefix: str, operator: Operator, operand: int) -> Compare:
    """Compares the number of keys with a prefix."""
    return Compare({"prefix": prefix, "is": operator, "count": operand})


def _compare(key: Key, operator: Operator, operand: Fields) -> Compare:
    return Compare({**key_fields(key), "is": operator, **operand})


@checked
def put(key: Key, value: object, *, content_type: str | None = None, lease: str | None = None) -> Operation:
    return Operation({"put": {**key_fields(key), **value_fields(value, content_type), **present(lease=lease)}})


@checked
def get(key: Key) -> Operation:
    return Operation({"get": key_fields(key)})


@checked
def get_prefix(prefix: str) -> Operation:
    return Operation({"get": {"prefix": prefix}})


@checked
def delete(key: Key) -> Operation:
    return Operation({"delete": key_fields(key)})


@checked
def delete_prefix(prefix: str) -> Operation:
    return Operation({"delete": {"prefix": prefix}})


@checked
def increment(key: Key, by: int = 1) -> Operation:
    return Operation({"increment": {**key_fields(key), "by": by}})


@checked
def minimum(key: Key, operand: int) -> Operation:
    return Operation({"min": {**key_fields(key), "by": operand}})


@checked
def maximum(key: Key, operand: int) -> Operation:
    return Operation({"max": {**key_fields(key), "by": operand}})


@checked
def append(key: Key, text: str) -> Operation:
    return Operation({"append": {**key_fields(key), "text": text}})


@checked
def nested(when: Iterable[Compare] = (), then: Iterable[Operation] = (), otherwise: Iterable[Operation] = ()) -> Operation:
    branches: dict[str, Iterable[Compare | Operation]] = {"if": when, "then": then, "else": otherwise}
    return Operation({"txn": {name: [step.fields for step in steps] for name, steps in branches.items()}})


@dataclass(frozen=True)
class OperationResult:
    records: tuple[Record, ...] = ()
    """The keys that a read found, or the key that an increment, a minimum, a maximum or an append changed."""
    deleted: int = 0
    nested: TxnResult | None = None


class _ForgottenResult(OperationResult):
    """A result that is gone, and must not pass for a missing key."""

    def __getattribute__(self, name: str) -> object:
        if name in ("records", "deleted"):
            raise ResultsForgottenError("the transaction committed, but its results are no longer available")
        return super().__getattribute__(name)

    def __repr__(self) -> str:
        return "OperationResult(forgotten)"


@dataclass(frozen=True)
class TxnResult:
    succeeded: bool
    """Whether all comparisons were true."""
    revision: int
    results: tuple[OperationResult, ...]
    results_forgotten: bool = False
    """Whether the results are gone, so that reading one raises `ResultsForgottenError`. `succeeded` is still valid."""


def read_result(fields: Fields, at: int) -> TxnResult:
    results = tuple(_read_operation(result, at) for result in fields["results"])
    return TxnResult(fields["succeeded"], at, results, fields.get("results_forgotten", False))


def _read_operation(fields: Fields, at: int) -> OperationResult:
    if not fields:
        return _ForgottenResult()
    records = [fields["changed"]] if "changed" in fields else fields.get("get", {}).get("items", [])
    return OperationResult(
        records=tuple(map(read_record, records)),
        deleted=fields.get("delete", {}).get("deleted", 0),
        nested=read_result(fields["txn"], at) if "txn" in fields else None,
    )
