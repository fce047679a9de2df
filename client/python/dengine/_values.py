"""Conversions between Python values and the HTTP API's JSON."""

from __future__ import annotations

import base64
import datetime
import json
import math
from typing import Any, Iterable, Mapping, NamedTuple, Sequence, Union
from urllib.parse import urlencode

Data = Union[str, bytes, bytearray, memoryview]
Duration = Union[float, datetime.timedelta]

# The default for etag. None would let "item.etag if item else None" drop the condition unnoticed.
UNCONDITIONAL = sentinel("UNCONDITIONAL")

# The TTL of a key that is about to expire. Nodes round it to zero, which a caller could take for no TTL.
OVERDUE_TTL = 0.001

_BYTE_FIELDS = ("key", "value", "put", "delete", "delete_prefix", "add", "touch")
_RESULT_FIELDS = {"put_base64": ["etag"], "add_base64": ["value"], "delete_prefix_base64": ["deleted"]}


class _ItemFields(NamedTuple):
    key: str
    value: bytes
    etag: int


class Item(_ItemFields):
    """A key and its value.

    value holds the stored bytes, and text is the same value as a str. etag is the value's revision;
    revisions increase with every write to the cluster. Keys are decoded with errors="surrogateescape", so
    even a key that is not valid UTF-8 can be passed back to any method.

    ttl is the number of seconds that the key had left when it was read, which is never 0, or None if it
    doesn't expire. It is not part of the tuple, so two reads of the same revision are equal.
    """

    ttl: float | None = None

    def __repr__(self) -> str:
        fields = super().__repr__()
        return fields if self.ttl is None else f"{fields[:-1]}, ttl={self.ttl})"

    @property
    def text(self) -> str:
        """The value, decoded as UTF-8. Raises UnicodeDecodeError if it is not valid UTF-8."""
        return self.value.decode()


def to_bytes(data: Data, name: str = "key") -> bytes:
    if isinstance(data, str):
        return data.encode(errors="surrogateescape")
    if isinstance(data, (bytes, bytearray, memoryview)):
        return bytes(data)
    raise TypeError(f"{name} is {type(data).__name__}: want str or bytes")


def to_key(data: Data) -> str:
    """Normalizes a key to the str form used in Item.key."""
    return to_bytes(data).decode(errors="surrogateescape")


def to_base64(data: Data, name: str = "key") -> str:
    return base64.b64encode(to_bytes(data, name)).decode()


def to_seconds(duration: Duration, name: str) -> float:
    if isinstance(duration, datetime.timedelta):
        duration = duration.total_seconds()
    if isinstance(duration, bool) or not isinstance(duration, (int, float)):
        raise TypeError(f"{name} is {type(duration).__name__}: want a number of seconds, or a timedelta")
    if not duration >= 0:  # also rejects NaN
        raise ValueError(f"{name} is {duration} seconds: want a non-negative duration")
    return duration


def to_timeout(timeout: Duration | None) -> float:
    seconds = math.inf if timeout is None else to_seconds(timeout, "timeout")
    if seconds == 0:
        raise ValueError("timeout is 0: want a positive duration, or None for no limit")
    return seconds


def _to_ttl(ttl: Duration) -> float:
    seconds = to_seconds(ttl, "ttl")
    if seconds == 0:
        raise ValueError("ttl is 0: want at least 1 second, or None for a key that never expires")
    return seconds


def to_int(number: int, name: str) -> int:
    if isinstance(number, bool) or not isinstance(number, int):
        raise TypeError(f"{name} is {type(number).__name__}: want int")
    return number


def to_etag(etag: int) -> int:
    if etag is None:
        raise TypeError("etag is None: want int; use etag=0 for a key that does not exist")
    return to_int(etag, "etag")


def to_limit(limit: int | None) -> float:
    if limit is None:
        return math.inf
    if to_int(limit, "limit") < 1:
        raise ValueError(f"limit is {limit}: want a positive number, or None for no limit")
    return limit


def encode_op(op: Mapping[str, Any]) -> dict[str, Any]:
    """Converts a check or write to its JSON form for POST /kv/txn."""
    if not isinstance(op, Mapping):
        raise TypeError(f"a write or a check is {type(op).__name__}: want txn([write, write], check, check) with dicts")

    encoded: dict[str, Any] = {}
    for name, value in op.items():
        if name in ("delete_prefix", "delete_prefix_base64") and not to_bytes(value, "prefix"):
            raise ValueError("the prefix is empty, which matches every key; use delete_all if you mean to delete them all")
        if name == "delete_all":
            if value is not True:
                raise ValueError(f"delete_all is {value!r}: want True")
            encoded["delete_prefix_base64"] = ""
        elif name in _BYTE_FIELDS:
            encoded[name + "_base64"] = to_base64(value, "value" if name == "value" else "key")
        elif name == "etag" and to_etag(value) == 0:
            encoded["exists"] = False
        elif name == "etag":
            encoded[name] = str(value)
        elif name == "by":
            encoded[name] = to_int(value, name)
        elif name == "ttl":
            if value is not None:
                encoded[name] = f"{_to_ttl(value):.3f}s"
        else:
            encoded[name] = value
    return encoded


def encode_check(check: Mapping[str, Any]) -> dict[str, Any]:
    """Like encode_op, but rejects fields that are invalid in a check.

    Doing this here lets the error use the caller's field names rather than the encoded ones.
    """
    encoded = encode_op(check)
    for name in check:
        if name not in ("key", "etag", "exists"):
            raise ValueError(f"a check cannot have the field {name!r}: want 'key' with either 'etag' or 'exists'")
    return encoded


def encode_txn(writes: Iterable[Mapping[str, Any]], checks: Iterable[Mapping[str, Any]]) -> dict[str, Any]:
    return {"if": [encode_check(c) for c in checks], "then": [encode_op(w) for w in writes]}


def encode_range(prefix: Data, start: Data | None, end: Data | None, reverse: bool = False, keys_only: bool = False) -> str:
    """Returns the query parameters of GET /kv that select a range."""
    bounds = {"prefix": to_bytes(prefix, "prefix")}
    if start is not None:
        bounds["start"] = to_bytes(start, "start")
    if end is not None:
        bounds["end"] = to_bytes(end, "end")
        if not bounds["end"]:  # the server would take it to mean no bound
            raise ValueError("end is empty, which no key sorts before; use None for no upper bound")
    return urlencode(bounds) + ("&reverse" if reverse else "") + ("&keys_only" if keys_only else "")


def to_item(fields: Mapping[str, Any]) -> Item:
    """Decodes an item or failed check from a response. Its etag is 0 if the key does not exist."""
    item = Item(to_key(_field(fields, "key")), _field(fields, "value"), parse_etag(fields.get("etag", "0")))
    return with_ttl(item, fields.get("ttl"))


def with_ttl(item: Item, ttl: str | None) -> Item:
    """Sets an item's TTL from the API's form, such as "7.2s", and returns the item."""
    if ttl:
        item.ttl = max(float(ttl.removesuffix("s")), OVERDUE_TTL)
    return item


def _field(fields: Mapping[str, Any], name: str) -> bytes:
    return to_bytes(fields.get(name, "")) or base64.b64decode(fields.get(name + "_base64", ""))


def parse_etag(text: str) -> int:
    """Returns an ETag's numeric value, or 0 if it has none.

    Weak ETags are accepted, because proxies add the W/ prefix when they compress a response.
    """
    digits = text.strip('W/"')
    return int(digits) if digits.isdecimal() else 0


def parse_results(text: bytes, writes: Sequence[Mapping[str, Any]]) -> list[dict[str, int]]:
    """Parses the response to a transaction with the given encoded writes. Raises ValueError if it isn't one."""
    results = parse_object(text).get("results")
    if not isinstance(results, list) or len(results) != len(writes):
        raise ValueError("wrong number of results")

    for write, result in zip(writes, results, strict=True):
        required = {name for op in write for name in _RESULT_FIELDS.get(op, ())}
        if not isinstance(result, dict) or not required <= result.keys():
            raise ValueError("incomplete result")
    return [{name: int(str(value).strip('"')) for name, value in result.items()} for result in results]


def parse_object(text: bytes) -> dict[str, Any]:
    """Parses a JSON object. Returns an empty one for anything else, such as a proxy's error page."""
    try:
        fields = json.loads(text)
    except ValueError:
        return {}
    return fields if isinstance(fields, dict) else {}
