"""Series of idempotency keys. The cluster remembers only the last write of each series."""

from __future__ import annotations

import contextlib
import os
import secrets
from typing import Iterator

from ._errors import Error

# By process: the series that no write uses now, each with its id and the number of its last write.
# They belong to no Client, so that a program may also make a Client for each write. Threads need no
# lock, because setdefault, pop and append are atomic.
_idle: dict[int, list[tuple[str, int]]] = {}

# The process id also covers a fork that runs no hooks, and the hook covers a process id that is used again.
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_idle.clear)


@contextlib.contextmanager
def next_key() -> Iterator[str]:
    """Yields the idempotency key for one write, whose series no other write uses meanwhile.

    The key's random end tells the write from an equal one of a process that was cloned with the series.
    The series is used again after an unknown outcome too, so that an outage starts no new series: the
    next write makes the cluster refuse late copies.
    """
    idle = _idle.setdefault(os.getpid(), [])
    try:
        series, number = idle.pop()
    except IndexError:
        series, number = secrets.token_urlsafe(16), 0
    number += 1
    is_used_by_clone = False
    try:
        yield f"dengine-series:{series}:{number}:{secrets.token_hex(6)}"
    except Error as error:
        is_used_by_clone = error.code == "idempotency_key_reused"
        raise
    finally:
        if not is_used_by_clone:
            idle.append((series, number))
