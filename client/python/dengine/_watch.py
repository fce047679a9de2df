"""Watches the keys under a prefix."""

from __future__ import annotations

import functools
import math
import time
from typing import Callable, Iterator, TypeVar

from ._cluster import Cluster
from ._feed import Feed, OpenStream, Round
from ._stop import Stop, uptime
from ._values import Item, to_bytes

_QUICK_TURN = 0.00025  # the longest that a loop's body can run without having had time to write through another process
_CLOCK_STEP = 0.01  # a smaller difference between two clocks may just be the time between reading them

_T = TypeVar("_T")


class Watch(Iterator[_T]):
    """The iterator returned by Client.watch, changes and watch_holder. It runs until it is closed.

    A watch has no background thread; it blocks the thread that iterates over it. States don't queue up behind a
    slow loop, which gets the newest one next. That state includes the writes that the loop's body has made.

    A watch keeps retrying through outages, and switches away from a hung server within about 6 s. It logs a
    warning if the keys change faster than it can read them, and raises Error if the cluster rejects the read.
    When used in a with statement, it is closed on exit.
    """

    def __init__(self, cluster: Cluster, prefix: bytes, make_result: Callable[[dict[str, Item], list[Item]], _T],
                 only_key: str | None = None):
        self._make_result = make_result  # builds the value to yield from all items and the changed ones
        self._only_key = only_key  # if set, the prefix's other keys are ignored
        self._stop = Stop()
        self._feed = Feed(cluster, prefix, self._stop)

        self._items: dict[str, Item] = {}
        self._position = ""  # if empty, all keys are read
        self._stream: OpenStream | None = None  # continues from that position; a read takes it away until it is applied
        self._confirmed = -math.inf, 0.0  # as an uptime and as a timestamp

        self._turns = 0  # the number of values yielded
        self._read_unfinished = False  # a read has started, and its result has not been applied
        self._yielded_at: float | None = None  # set while the caller has its turn

    @property
    def confirmed(self) -> float:
        """The time.time() at which the last state was known to be current, or 0 before the first state.

        That state holds every write that was acknowledged before then. Any thread can read this.

        While a thread is iterating over it, a healthy watch is confirmed about every 3 s, even if nothing
        changes, and a hung server takes 6 s to notice. A health check should therefore allow for an age of at
        least 10 s, plus the time that the loop's body takes.
        """
        moment, timestamp = self._confirmed
        adjusted = _to_timestamp(moment)  # differs if the clock has been set since
        return adjusted if abs(adjusted - timestamp) > _CLOCK_STEP else timestamp

    def close(self) -> None:
        """Stops the iteration within a quarter of a second, even during an outage.

        close does not block, so it is safe to call from any thread, coroutine or signal handler.
        """
        self._stop.set()
        self._stream = None  # this closes it, unless a read has just taken it

    def __enter__(self) -> Watch[_T]:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __next__(self) -> _T:
        while received := self._prepare_read()():
            changed = self._advance(received)
            if changed is not None:
                return self._hand_over(changed)
        raise StopIteration

    def _prepare_read(self) -> Callable[[], Round | None]:
        """Returns a function that waits for the next round, or returns None if the watch is closed.

        That function can run in another thread. It does not advance the watch, so its result can be discarded.
        """
        stream, self._stream = self._stream, None
        yielded_at, self._yielded_at = self._yielded_at, None
        if yielded_at and (uptime() - yielded_at > _QUICK_TURN or Cluster.last_write > yielded_at):
            stream = None  # the states that are on their way may be outdated, or lack the caller's writes
            self._feed.poll_next()
            if self._turns > 1:  # the first one is often slow only because it has all keys
                self._feed.keep_polling()
        if self._read_unfinished:
            self._feed.poll_next(immediately=True)  # an interrupted wait can't tell a hung server from unchanged keys

        self._read_unfinished = True
        return functools.partial(self._feed.read, Round(self._position, stream))

    def _advance(self, received: Round) -> list[Item] | None:
        """Applies a round. Returns the changed items, or None if there is nothing new."""
        changed = self._apply(received)
        self._position = received.position
        self._stream, received.stream = received.stream, None
        if self._stop.is_set():
            self._stream = None
        self._read_unfinished = False

        if received.confirmed > self._confirmed[0]:
            self._confirmed = received.confirmed, _to_timestamp(received.confirmed)
        return changed if changed or not self._turns else None

    def _hand_over(self, changed: list[Item]) -> _T:
        self._turns += 1
        result = self._make_result(self._items, changed)
        self._yielded_at = uptime()
        return result

    def _apply(self, received: Round) -> list[Item]:
        """Applies a round to the local copy and returns the items that changed it, sorted by key."""
        updates = received.updates
        if received.reset:
            updates = {key: Item(key, b"", 0) for key in self._items} | updates

        changed = [item for key, item in updates.items()
                   if self._only_key in (None, key) and item != self._items.get(key, Item(key, b"", 0))]
        changed.sort(key=lambda item: to_bytes(item.key))
        for item in changed:
            if item.etag:
                self._items[item.key] = item
            else:
                del self._items[item.key]
        return changed


def _to_timestamp(moment: float) -> float:
    """Converts an uptime to a time.time value. If the thread is delayed, the result errs on the early side."""
    return max(time.time() - (uptime() - moment), 0.0)
