"""Series of idempotency keys. The cluster remembers only the last write of each series."""

from __future__ import annotations

import contextlib
import os
import secrets
from typing import Iterator

from ._errors import Error

# Maps a PID to that process's idle series, as (series ID, last write number) pairs. The pool is global so
# that series are reused even if an application creates a Client for each write. No lock is needed because
# setdefault, pop and append are atomic.
_idle: dict[int, list[tuple[str, int]]] = {}

# A child must not use its parent's series. Keying by PID handles forks that skip the hooks, and this hook
# handles PID reuse.
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_idle.clear)


@contextlib.contextmanager
def next_key() -> Iterator[str]:
    """Yields the idempotency key for one write, which has exclusive use of the series until it finishes.

    The key's random suffix distinguishes the write from an identical one made by a clone of this process.
    The series is reused even after an unknown outcome, so that an outage does not create new series: the
    next write makes the cluster reject late copies.
    """
    idle = _idle.setdefault(os.getpid(), [])
    try:
        series, number = idle.pop()
    except IndexError:
        series, number = secrets.token_urlsafe(16), 0
    number += 1

    used_by_clone = False
    try:
        yield f"dengine-series:{series}:{number}:{secrets.token_hex(6)}"
    except Error as error:
        used_by_clone = error.code == "idempotency_key_reused"
        raise
    finally:
        if not used_by_clone:
            idle.append((series, number))
