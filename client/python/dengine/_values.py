"""Converts arguments to the JSON of the HTTP API, and its responses to items."""

from __future__ import annotations

import base64
import datetime
import json
import math
from typing import Any, Mapping, NamedTuple, Union

Data = Union[str, bytes, bytearray, memoryview]
Duration = Union[float, datetime.timedelta]

_BYTE_FIELDS = ("key", "value", "put", "delete", "delete_prefix", "add", "touch")


class Item(NamedTuple):
    """A key and its value.

    value holds the stored bytes, and text is the same value as a str. etag is the value's revision;
    revisions increase with every write to the cluster. Keys are decoded with errors="surrogateescape", so
    even a key that is not valid UTF-8 can be passed back to any method.
    """

    key: str
    value: bytes
    etag: int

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
    """Returns a key as an Item has it."""
    return to_bytes(data).decode(errors="surrogateescape")


def to_base64(data: Data, name: str = "key") -> str:
    return base64.b64encode(to_bytes(data, name)).decode()


def to_seconds(duration: Duration, name: str) -> float:
    if isinstance(duration, datetime.timedelta):
        duration = duration.total_seconds()
    if isinstance(duration, bool) or not isinstance(duration, (int, float)):
        raise TypeError(f"{name} is {type(duration).__name__}: want a number of seconds, or a timedelta")
    if not duration >= 0:  # also NaN
        raise ValueError(f"{name} is {duration} seconds: want a non-negative duration")
    return duration


def to_timeout(timeout: Duration | None) -> float:
    seconds = math.inf if timeout is None else to_seconds(timeout, "timeout")
    if seconds == 0:
        raise ValueError("timeout is 0: want a positive duration, or None for no limit")
    return seconds


def to_int(number: int, name: str) -> int:
    if isinstance(number, bool) or not isinstance(number, int):
        raise TypeError(f"{name} is {type(number).__name__}: want int")
    return number


def to_element(step: Mapping[str, Any]) -> dict[str, Any]:
    """Returns a check or a write as POST /kv/txn takes it."""
    if not isinstance(step, Mapping):
        raise TypeError(f"a write or a check is {type(step).__name__}: want txn([write, write], check, check) with dicts")
    element: dict[str, Any] = {}
    for name, value in step.items():
        if name in _BYTE_FIELDS:
            element[name + "_base64"] = to_base64(value, "value" if name == "value" else "key")
        elif name == "etag" and to_int(value, name) == 0:
            element["exists"] = False
        elif name == "etag":
            element[name] = str(value)
        elif name == "by":
            element[name] = to_int(value, name)
        elif name == "ttl":
            seconds = 0 if value is None else to_seconds(value, name)
            if seconds:
                element[name] = f"{seconds:.3f}s"
        else:
            element[name] = value
    return element


def to_check(check: Mapping[str, Any]) -> dict[str, Any]:
    """Like to_element, but rejects fields that a check cannot have, under the names that the caller used."""
    element = to_element(check)
    for name in check:
        if name not in ("key", "etag", "exists"):
            raise ValueError(f"a check cannot have the field {name!r}: want 'key' with either 'etag' or 'exists'")
    return element


def to_item(fields: Mapping[str, Any]) -> Item:
    """Returns an item or a failed check of a response. A missing key has the ETag 0."""
    return Item(to_key(_field(fields, "key")), _field(fields, "value"), parse_etag(fields.get("etag", "0")))


def _field(fields: Mapping[str, Any], name: str) -> bytes:
    return to_bytes(fields.get(name, "")) or base64.b64decode(fields.get(name + "_base64", ""))


def parse_etag(text: str) -> int:
    """Returns the number in an ETag, or 0 if it has none. A proxy that compresses responses makes ETags weak."""
    digits = text.strip('W/"')
    return int(digits) if digits.isdecimal() else 0


def parse_object(text: bytes) -> dict[str, Any]:
    """Parses a JSON object. Returns an empty one for anything else, such as a proxy's error page."""
    try:
        fields = json.loads(text)
    except ValueError:
        return {}
    return fields if isinstance(fields, dict) else {}
