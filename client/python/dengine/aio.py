"""A client for asyncio applications.

    db = dengine.aio.Client("lb1:8080,lb2:8080")
    await db.put("colour", "blue")
    async with db.lock("report") as lock:
        await db.txn([{"put": "report/last", "value": "today"}], lock.check)

It has the same calls, arguments and errors as dengine.Client, which documents them. The calls run in the
package's own threads, so they neither block the event loop nor use its default executor.

Cancelling a task stops its call. A cancelled write may still be executed, but never more than once, and
never after the client's later writes to the same keys. A cancelled task does not leave a lock or registration
behind: it waits up to a second for the release, which then continues in the background and delays a normal
process exit by up to 5 s. If no thread can be started, the release blocks the event loop.

Tasks that wait for the same lock take turns using one thread. If wait expires before a task's turn, it still
tries once on its own thread and connection, which can add 5 s during an outage. A cancelled watch repeats the
interrupted read, so allow enough time to read all of its keys.
"""

from __future__ import annotations

import asyncio
import builtins
import contextlib
import functools
import math
import os
import time
import weakref
from typing import Any, AsyncIterator, Callable, Iterable, Literal, Mapping, TypeVar

from . import _client, _lock, _watch
from ._cluster import DEFAULT_TIMEOUT
from ._errors import Unavailable
from ._stop import caller
from ._threads import Pool, clean_up, unlimited
from ._values import UNCONDITIONAL, Data, Duration, Item, encode_range, to_bytes, to_limit, to_seconds, to_timeout

__all__ = ["Client", "Lock", "Registration", "Watch"]

_MAX_CONCURRENT_CALLS = 64  # each needs a thread and a connection
_MIN_TIME_FRACTION = 0.1  # a queued call is not sent with less of its timeout left than this

_T = TypeVar("_T")
_Held = TypeVar("_Held", _lock.Lock, _lock.Registration)


class Client:
    """Like dengine.Client, but for asyncio. Tasks and event loops can share it, and it does not need to be closed.

    Up to 64 reads and writes run at a time, and the rest wait their turn within the timeout. Watches, waits,
    locks and registrations do not count towards this limit.
    """

    def __init__(self, url: str | Iterable[str] | None = None, token: str | None = None,
                 certs: str | os.PathLike[str] | None = None, timeout: Duration | None = DEFAULT_TIMEOUT,
                 consistency: Literal["linearizable", "eventual"] = "linearizable"):
        """Creates a client without connecting. It does not need a running event loop."""
        self._db = _client.Client(url, token, certs, timeout, consistency)
        self._timeout = to_timeout(timeout)
        self._pool = Pool(_MAX_CONCURRENT_CALLS)
        self._gates: weakref.WeakValueDictionary[object, asyncio.Lock] = weakref.WeakValueDictionary()

    async def _run(self, function: Callable[[], _T]) -> _T:
        """Runs a call once a thread is free. The wait counts towards the timeout."""
        deadline = time.monotonic() + self._timeout

        def run_in_time() -> _T:
            # A write that is cut short would have an unknown outcome.
            if deadline - time.monotonic() < self._timeout * _MIN_TIME_FRACTION:
                raise Unavailable("the call timed out behind earlier calls and was not sent; the cluster may be down")
            caller.deadline = deadline
            return function()

        return await self._pool.submit(run_in_time).result()

    async def get(self, key: Data) -> Item | None:
        """Returns the item for a key, or None if the key does not exist."""
        return await self._run(lambda: self._db.get(key))

    async def get_many(self, keys: Iterable[Data]) -> dict[str, Item]:
        """Reads up to 1,000 keys from a consistent snapshot."""
        return await self._run(lambda: self._db.get_many(keys))

    async def put(self, key: Data, value: Data, ttl: Duration | None = None, etag: int | UNCONDITIONAL = UNCONDITIONAL,
                  if_absent: bool = False) -> int:
        """Stores a value and returns its ETag."""
        return await self._run(lambda: self._db.put(key, value, ttl, etag, if_absent))

    async def add(self, key: Data, by: int = 1, ttl: Duration | None = None) -> int:
        """Adds to a key's decimal value and returns the sum."""
        return await self._run(lambda: self._db.add(key, by, ttl))

    async def delete(self, key: Data, etag: int | UNCONDITIONAL = UNCONDITIONAL) -> None:
        """Removes a key if it exists."""
        await self._run(lambda: self._db.delete(key, etag))

    async def delete_prefix(self, prefix: Data) -> int:
        """Atomically removes all keys with a prefix and returns how many there were."""
        return await self._run(lambda: self._db.delete_prefix(prefix))

    async def delete_all(self) -> int:
        """Like delete_prefix(), but removes every key."""
        return await self._run(self._db.delete_all)

    async def txn(self, writes: Iterable[Mapping[str, Any]], *checks: Mapping[str, Any]) -> builtins.list[dict[str, int]]:
        """Executes the writes in order, atomically and exactly once, if all checks pass."""
        writes = tuple(writes)
        return await self._run(lambda: self._db.txn(writes, *checks))

    async def list(self, prefix: Data = "", *, start: Data | None = None, end: Data | None = None,
                   reverse: bool = False, keys_only: bool = False, limit: int | None = None) -> AsyncIterator[Item]:
        """Yields the keys with the given prefix, from start up to but excluding end. Use it with async for."""
        query = encode_range(prefix, start, end, reverse, keys_only)
        remaining = to_limit(limit)
        while query and remaining > 0:
            items, query = await self._run(functools.partial(self._db._read_page, query, remaining))
            remaining -= len(items)
            for item in items:
                yield item

    async def count(self, prefix: Data = "", *, start: Data | None = None, end: Data | None = None) -> int:
        """Returns the number of keys that list() would yield, without reading them."""
        return await self._run(lambda: self._db.count(prefix, start=start, end=end))

    async def wait(self, key: Data, etag: int = 0, timeout: Duration | None = None) -> Item | None:
        """Waits until the key's ETag differs from etag, then returns its item, or None if the key is gone."""
        return await unlimited.submit(lambda: self._db.wait(key, etag, timeout)).result()

    def watch(self, prefix: Data) -> Watch[dict[str, Item]]:
        """Returns an iterator that yields all keys with a prefix, first immediately and then after each change."""
        return Watch(self._db.watch(prefix))

    def changes(self, prefix: Data) -> Watch[builtins.list[Item]]:
        """Like watch(), but reports which keys changed."""
        return Watch(self._db.changes(prefix))

    @contextlib.asynccontextmanager
    async def lock(self, name: Data, ttl: Duration = 10, wait: Duration | None = None, value: Data = "") -> AsyncIterator[Lock]:
        """Holds the named lock for the duration of an async with statement. It also excludes other tasks."""
        seconds = math.inf if wait is None else to_seconds(wait, "wait")
        gate = self._gates.setdefault((asyncio.get_running_loop(), to_bytes(name, "name")), asyncio.Lock())

        async with contextlib.AsyncExitStack() as stack:
            # Tasks wait for the cluster one at a time, or they could use up the threads and files that the holder
            # needs. One that runs out of time before its turn still tries once.
            async with _take_turn(gate, seconds) as remaining:
                lock = await stack.enter_async_context(_hold(lambda: self._db.lock(name, ttl, remaining, value)))
            yield Lock(lock)

    async def holder(self, name: Data) -> Item | None:
        """Returns the named lock's current holder, or None if the lock is free."""
        return await self._run(lambda: self._db.holder(name))

    def watch_holder(self, name: Data) -> Watch[Item | None]:
        """Like watch(), but yields what holder() returns, first immediately and then whenever it changes."""
        return Watch(self._db.watch_holder(name))

    @contextlib.asynccontextmanager
    async def register(self, key: Data, value: Data, ttl: Duration = 10) -> AsyncIterator[Registration]:
        """Keeps a key alive for the duration of an async with statement."""
        async with _hold(lambda: self._db.register(key, value, ttl)) as registration:
            yield Registration(registration)


class Watch(AsyncIterator[_T]):
    """The iterator returned by Client.watch, changes and watch_holder. It runs until it is closed.

    If a task is cancelled while it waits for the next value, for example by a timeout, no change is lost and
    the iteration can continue. The dict that Client.watch yields is only updated on the event loop, so other
    tasks can read it.
    """

    def __init__(self, watch: _watch.Watch[_T]):
        self._watch = watch

    @property
    def confirmed(self) -> float:
        """The time.time() at which the last state was known to be current. See dengine.Watch.confirmed."""
        return self._watch.confirmed

    def close(self) -> None:
        """Stops the iteration within a quarter of a second. It does not block."""
        self._watch.close()

    async def __aenter__(self) -> Watch[_T]:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    async def __anext__(self) -> _T:
        while received := await unlimited.submit(self._watch._prepare_read()).result():
            changed = self._watch._advance(received)
            if changed is not None:
                return self._watch._hand_over(changed)
        raise StopAsyncIteration


class Lock:
    """A lock held by Client.lock. See dengine.Lock for how to use etag and check."""

    def __init__(self, lock: _lock.Lock):
        self.etag: int = lock.etag
        self.check: dict[str, Any] = lock.check
        self._lock = lock

    @property
    def lost(self) -> bool:
        """True if the key changed or went unrenewed for 80% of its TTL. Long jobs should check this periodically."""
        return self._lock.lost


class Registration:
    """A key that Client.register keeps alive."""

    def __init__(self, registration: _lock.Registration):
        self._registration = registration

    async def set(self, value: Data) -> None:
        """Changes the key's value, like dengine.Registration.set. Cancelling the call does not undo it."""
        update = self._registration._submit(value)  # in a thread, a later call could overtake this one
        await unlimited.submit(lambda: self._registration._wait_for(update)).result()


@contextlib.asynccontextmanager
async def _take_turn(gate: asyncio.Lock, seconds: float) -> AsyncIterator[float]:
    """Holds the gate, or proceeds without it after the given time. Yields the time that remains."""
    deadline = time.monotonic() + seconds
    acquiring = asyncio.ensure_future(gate.acquire())
    try:
        await asyncio.wait([acquiring], timeout=None if seconds == math.inf else seconds)
        yield max(deadline - time.monotonic(), 0)
    finally:
        if not acquiring.done():
            acquiring.cancel()
        elif not acquiring.cancelled():
            gate.release()


@contextlib.asynccontextmanager
async def _hold(acquire: Callable[[], _Held]) -> AsyncIterator[_Held]:
    """Acquires a lock or registration, and releases it no matter when or how often the task is cancelled."""
    entering = unlimited.submit(lambda: acquire().__enter__())
    exc_type: type[BaseException] | None = None

    def leave() -> None:
        # If the task was cancelled too late to interrupt the acquisition, wait for it and undo it.
        if entering.future.exception() is None:
            entering.future.result().__exit__(exc_type)

    try:
        yield await entering.result()
    except BaseException as error:
        exc_type = type(error)
        raise
    finally:
        await clean_up(leave, cancelled=exc_type is asyncio.CancelledError)
