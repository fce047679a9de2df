"""Series of idempotency keys, and their abandoned writes. See "Abandoned writes" in docs/internals/clients.md.

The pool has no lock, because one would not survive a fork or gevent's patching. It relies on single operations
on lists, sets and dicts being atomic.
"""

from __future__ import annotations

import base64
import collections
import contextlib
import os
import secrets
import threading
from typing import Any, Iterable, Iterator, Mapping, NamedTuple, Sequence

from ._errors import ConditionFailed, Error, OutcomeUnknown
from ._stop import caller

KEY_REUSED = "idempotency_key_reused"  # the error code for a write whose series has moved on
_NO_ROOM = ("deduplication_full", "idempotency_share_exceeded")  # the error codes for a series without a record

_MAX_POOLS = 1000  # how many pools the process remembers for future clients
_MAX_UNSETTLED_KEYS = 32  # how many keys a series lists before it covers their common prefix instead


class Keys(NamedTuple):
    """The keys that a transaction writes."""

    names: frozenset[bytes]  # includes the prefixes
    prefixes: tuple[bytes, ...]

    @staticmethod
    def written_by(writes: Iterable[Mapping[str, Any]]) -> Keys:
        """Returns the keys of writes that have been through encode_op."""
        fields = [(op, base64.b64decode(key)) for write in writes for op, key in write.items()
                  if op.endswith("_base64") and op != "value_base64"]
        return Keys(frozenset(key for _, key in fields), tuple(key for op, key in fields if op == "delete_prefix_base64"))

    def overlap(self, other: Keys) -> bool:
        return self._cover_any(other) or other._cover_any(self)

    def _cover_any(self, other: Keys) -> bool:
        return any(name in self.names or name.startswith(self.prefixes) for name in other.names)

    def merge(self, other: Keys) -> Keys:
        names = self.names | other.names
        if len(names) > _MAX_UNSETTLED_KEYS:
            prefix = os.path.commonprefix(list(names)) or b""
            return Keys(frozenset([prefix]), (prefix,))
        return Keys(names, tuple({*self.prefixes, *other.prefixes}))


class Write:
    """A write's place in its series."""

    def __init__(self, series: str, number: int, keys: Keys, earlier: Write | None):
        self.series = series
        self.number = number
        self.keys = keys
        self.earlier = earlier  # the abandoned write that this one settles by being executed, if any
        self.settled = False  # it is too late for a delayed copy to be executed
        self.gave_up = False  # its call has ended without an outcome
        self.turn = threading.Lock()  # held by a thread that is waiting for a response that would settle it
        self._cancelled = caller.cancelled

    @property
    def abandoned(self) -> bool:
        return self.gave_up or bool(self._cancelled and self._cancelled())

    def new_key(self, closing: bool = False) -> str:
        """Returns an idempotency key for the write, or for one that closes its series.

        The random suffix distinguishes the write from an identical one made by a clone of this process.
        """
        return f"dengine-series:{self.series}:{self.number + closing}:{secrets.token_hex(6)}"


class _Idle(NamedTuple):
    series: str
    number: int  # of its last write
    abandoned: Write | None


class SeriesPool:
    """The idle series of one cluster and token, and their writes that may still be executed."""

    def __init__(self) -> None:
        # Each process has its own idle series: first those whose reuse settles an abandoned write for free, and
        # then the others. The key includes the PID because a fork may skip the hooks.
        self._idle: dict[tuple[int, int], tuple[dict[Write, _Idle], collections.deque[_Idle]]] = {}
        self._unsettled: set[Write] = set()  # in flight or abandoned

    def conflicts(self, keys: Keys) -> list[Write]:
        """Returns the abandoned writes that may still change any of the keys."""
        return [write for write in self._unsettled.copy() if write.abandoned and write.keys.overlap(keys)]

    def settle(self, write: Write) -> None:
        write.settled = True
        self._unsettled.discard(write)

    @contextlib.contextmanager
    def next_write(self, keys: Keys, pending: Sequence[Write]) -> Iterator[Write]:
        """Yields a write that has exclusive use of a series until it finishes, preferably that of a pending write.

        The series is reused even after an unknown outcome, so that an outage does not create new series.
        """
        preferred, idle = self._idle.setdefault((os.getpid(), _forks), ({}, collections.deque()))
        series, number, earlier = _take(preferred, idle, pending)
        write = Write(series, number + 2, keys, earlier)  # leave a number free for closing the series after each write
        write.turn.acquire()
        self._unsettled.add(write)

        code = ""
        try:
            yield write
            write.settled = True
        except Error as error:
            code = error.code
            if isinstance(error, OutcomeUnknown):
                write.gave_up = True
            elif isinstance(error, ConditionFailed) or code == KEY_REUSED:
                write.settled = True
            raise
        except BaseException:  # such as KeyboardInterrupt
            write.gave_up = True
            raise
        finally:
            entry = _Idle(series, write.number, self._end(write))
            if code in _NO_ROOM:
                idle.appendleft(entry)  # the others may already have a record
            elif entry.abandoned:
                preferred[entry.abandoned] = entry
            elif code != KEY_REUSED or write.abandoned:  # otherwise, a clone of this process is also using the series
                idle.append(entry)
            write.turn.release()

    def _end(self, write: Write) -> Write | None:
        """Records how a write ended, and returns the abandoned write that its series now has, if any."""
        earlier, write.earlier = write.earlier, None
        if earlier and write.settled:
            self.settle(earlier)
        if earlier and earlier.settled:
            earlier = None

        if write.settled or not write.gave_up:
            self.settle(write)
            return earlier

        # Closing the series after this write covers the earlier one too.
        write.keys = write.keys.merge(earlier.keys if earlier else write.keys)
        if earlier:
            self._unsettled.discard(earlier)
        return write


def _take(preferred: dict[Write, _Idle], idle: collections.deque[_Idle], pending: Sequence[Write]) -> _Idle:
    for write in pending:
        if entry := preferred.pop(write, None):
            return entry
    try:
        return preferred.popitem()[1] if preferred else idle.pop()
    except LookupError:
        return _Idle(secrets.token_urlsafe(16), 0, None)


# The pools are global so that series are reused and writes stay in order even if an application creates a Client
# for each write.
_pools: dict[tuple[frozenset[str], str], SeriesPool] = {}


def pool_for(urls: Iterable[str], token: str) -> SeriesPool:
    """Returns the pool for clients with the given settings."""
    key = frozenset(urls), token
    if len(_pools) >= _MAX_POOLS and key not in _pools:
        _pools.clear()
    return _pools.setdefault(key, SeriesPool())


_forks = 0  # distinguishes a process from an ancestor that had the same PID


def _count_fork() -> None:
    global _forks
    _forks += 1


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_count_fork)
