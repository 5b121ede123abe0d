"""Checks arguments against their annotations, so that none is accepted with another meaning or fails with an obscure error.

A value of another type is converted if its meaning is unambiguous, such as `"12"` for a revision. The server checks ranges and
the values of a `Literal`.
"""

import functools
import inspect
import numbers
import types
import typing
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Literal, cast, get_args, get_origin

_BINARY = (bytes, bytearray, memoryview)
# Every `float` of the API is a duration.
_NAMES: dict[object, str] = {float: "a number of seconds", int: "an integer", type(None): "None", Callable: "a plain function"}


def _options(annotation: Any) -> tuple[Any, ...]:
    if get_origin(annotation) in (typing.Union, types.UnionType):
        return tuple(option for member in get_args(annotation) for option in _options(member))
    return (str,) if get_origin(annotation) is Literal else (annotation,)


def _describe(option: Any) -> str:
    kind = get_origin(option) or option
    if kind in (Iterable, Sequence):
        return f"a list of {_describe(get_args(option)[0])}"
    return _NAMES.get(kind) or str(kind.__name__)


def _matches(option: Any, value: object) -> bool:
    kind = get_origin(option) or option
    if kind in (int, float):
        # NaN differs from itself.
        return isinstance(value, int | kind) and not isinstance(value, bool) and value == value  # noqa: PLR0124
    if kind in (Iterable, Sequence):
        return isinstance(value, Iterable) and not isinstance(value, (str, Mapping, *_BINARY))
    if kind is Callable:
        return callable(value) and not inspect.iscoroutinefunction(value)
    return kind is Any or isinstance(value, _BINARY if kind is bytes else kind)


def _convert(kind: object, value: Any) -> object:
    """Returns `None` unless the value has one obvious meaning as a `kind`."""
    is_integer = isinstance(value, numbers.Integral) and not isinstance(value, bool)
    if kind is bool and (value is None or (is_integer and value in (0, 1))):
        return bool(value)
    if kind is int and (is_integer or (isinstance(value, float) and value.is_integer())):
        return int(value)
    if kind is int and isinstance(value, str) and value.isdecimal():
        return int(value)
    if kind is float and isinstance(value, numbers.Real) and value is not True and value == value:  # noqa: PLR0124
        return float(value)
    if kind is str and isinstance(value, bytes):
        return value.decode(errors="surrogateescape")
    return str(value) if kind is str and is_integer else None


def check(name: str, annotation: Any, value: Any, *, converts: bool = True) -> Any:
    """Returns the value to use, or raises `TypeError`."""
    options = _options(annotation)
    for option in options:
        if _matches(option, value):
            if get_origin(option) in (Iterable, Sequence):
                return [check(f"each item of {name}", get_args(option)[0], item, converts=False) for item in value]
            return bytes(value) if option is bytes else value
    kinds = [option for option in options if option is not type(None)]
    if converts and len(kinds) == 1 and (converted := _convert(kinds[0], value)) is not None:
        return converted
    # The value itself could be a password.
    found = repr(value) if value is None or isinstance(value, bool | float) else type(value).__name__
    found = "a coroutine function" if inspect.iscoroutinefunction(value) else found
    raise TypeError(f"{name} must be {' or '.join(dict.fromkeys(map(_describe, options)))}, not {found}")


def checked[F: Callable[..., Any]](function: F) -> F:
    """Checks the arguments of each call."""
    parameters = inspect.signature(function).parameters.values()
    annotations = {one.name: one.annotation for one in parameters if one.annotation not in (one.empty, object)}
    positional = [one.name for one in parameters if one.kind is one.POSITIONAL_OR_KEYWORD]
    rest = next((one.name for one in parameters if one.kind is one.VAR_POSITIONAL), "")

    def argument(name: str, value: object) -> object:
        # A lease ID is hexadecimal, so the decimal digits of an integer would name another lease.
        return check(f"`{name}`", annotations[name], value, converts=name != "lease") if name in annotations else value

    @functools.wraps(function)
    def call(*args: object, **kwargs: object) -> Any:
        args = tuple(argument(positional[at] if at < len(positional) else rest, value) for at, value in enumerate(args))
        return function(*args, **{name: argument(name, value) for name, value in kwargs.items()})

    @functools.wraps(function)
    async def call_async(*args: object, **kwargs: object) -> Any:
        return await call(*args, **kwargs)

    return cast("F", call_async if inspect.iscoroutinefunction(function) else call)


def checked_methods[C: type](cls: C) -> C:
    """Applies `checked` to all public methods that a class defines."""
    for name, method in list(vars(cls).items()):
        if inspect.isfunction(method) and not name.startswith("_"):
            setattr(cls, name, checked(method))
    return cls
