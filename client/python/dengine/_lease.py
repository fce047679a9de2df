"""A key with a TTL, on which locks and registrations are built."""

from __future__ import annotations

import contextlib
import math
import os
import time
from typing import Any, Mapping

from ._cluster import DEFAULT_TIMEOUT, MAX_SILENCE, Cluster, Limits, OutageLog
from ._errors import ConditionFailed, Error, FailedCheck, LockHeld, OutcomeUnknown, Unavailable
from ._stop import NEVER, ProcessStop, Stop, Stopped
from ._values import Data, Duration, Item, to_bytes, to_key, to_seconds

# Fractions of the TTL, measured from when the last renewal was first sent.
RENEW_AT = 0.33
LOSE_AT = 0.8

REPLACED = "the key expired or another client changed it"

_OUTAGE_PAUSE = 0.25  # before a wait for a lock begins again


class Lease:
    """A key with a TTL that this client writes, renews and deletes: a lock or a registration.

    Its writes are safe to retry. They carry no Idempotency-Key, so they keep working when the deduplication
    table is full. Deadlines are time.monotonic values.
    """

    def __init__(self, cluster: Cluster, key: Data, value: Data, ttl: Duration):
        self.key = to_key(key)
        self.ttl = to_seconds(ttl, "ttl")
        if not 1 <= self.ttl < math.inf:
            raise ValueError(f"ttl of {self.key!r} is {ttl}: want at least 1 second")
        self.etag = 0  # of the last put that was acknowledged
        self.stop = ProcessStop()  # ends the renewals
        self._cluster = cluster
        self._value = to_bytes(value, "value")
        self._is_in_doubt = False  # a later put may have been executed
        self._renewed = 0.0  # when the last acknowledged put or renewal was first sent

    def is_in_own_process(self) -> bool:
        """Reports whether this process has made the lease. A forked one must leave the key to its parent."""
        return self.stop.pid == os.getpid()

    def is_released(self) -> bool:
        return self.is_in_own_process() and self.stop.is_set()

    def time_until(self, part: float) -> float:
        """Returns the time until a part of the TTL has passed."""
        return self._renewed + self.ttl * part - time.monotonic()

    def cleanup_deadline(self) -> float:
        """Returns the deadline for a deletion of the key that begins now."""
        return time.monotonic() + min(self._cluster.timeout, 5)

    def _limits(self, deadline: float, stop: Stop = NEVER) -> Limits:
        """Returns limits that leave time to renew the key at another server if the first one hangs."""
        return Limits(deadline=deadline, stop=stop, silence=min(self.ttl / 6, MAX_SILENCE))

    def _first_write_deadline(self, deadline: float) -> float:
        """Limits a write that takes the key to half of the TTL, to leave time for a renewal."""
        return min(deadline, time.monotonic() + self.ttl / 2)

    def get(self, deadline: float, stop: Stop = NEVER) -> Item | None:
        return self._cluster.read([self.key], self._limits(deadline, stop)).get(self.key)

    def put(self, deadline: float, *checks: Mapping[str, Any]) -> None:
        sent = time.monotonic()
        was_in_doubt = self._is_in_doubt
        self._is_in_doubt = True
        write = {"put": self.key, "value": self._value, "ttl": self.ttl}
        try:
            results = self._cluster.transact([write], checks, self._limits(self._first_write_deadline(deadline)))
        except Error as error:
            # A retried put fails its check if the first attempt was executed.
            self._is_in_doubt = was_in_doubt or isinstance(error, (OutcomeUnknown, ConditionFailed))
            raise
        self.etag = results[0]["etag"]
        self._is_in_doubt = False
        self._renewed = sent

    def acquire(self, wait: float) -> None:
        """Writes the key once no other client has it. The first attempt always runs to completion, however short
        wait is.
        """
        waiting = Stop(time.monotonic() + wait)
        outage = OutageLog()
        obstacle = self._try(min(self._cluster.timeout, MAX_SILENCE), self._cluster.timeout, NEVER)
        with contextlib.suppress(Stopped):
            while obstacle and not waiting.is_set():
                try:
                    if isinstance(obstacle, LockHeld):
                        self._cluster.await_change(self.key, obstacle.failed[0].etag, Limits(stop=waiting))
                    else:
                        outage.warn(obstacle)
                        waiting.sleep(_OUTAGE_PAUSE)
                    obstacle = self._try(DEFAULT_TIMEOUT, DEFAULT_TIMEOUT, waiting)
                except Unavailable as error:
                    obstacle = error
        if obstacle:
            raise obstacle

    def _try(self, read_timeout: float, timeout: float, waiting: Stop) -> LockHeld | Unavailable | None:
        """Writes the key within a timeout, or returns why it could not.

        It gives up after read_timeout, unless a read has shown that the cluster works. waiting aborts a
        read immediately. A write gets the cleanup time on top, because it can still be executed.
        """
        began = time.monotonic()
        deadline = began + read_timeout
        while True:
            try:
                item = self.get(deadline, waiting)
            except Unavailable as error:
                return error
            if item and item.value != self._value:
                holder = item.value[:200].decode(errors="replace")
                return LockHeld(f"another client holds {self.key}: {holder!r}", [FailedCheck(self.key, item.etag)])
            deadline = began + timeout
            try:
                self._take(item, min(deadline, max(waiting.at, self.cleanup_deadline())))
                return None
            except ConditionFailed:
                pass
            except Unavailable as error:
                if time.monotonic() >= deadline:
                    return error

    def _take(self, own: Item | None, deadline: float) -> None:
        """Creates the key, or takes over that of a put whose response was lost."""
        if own:
            self.etag = own.etag
            self._renewed = self._touch(self._first_write_deadline(deadline), NEVER)
            return
        check = {"key": self.key, "exists": False}
        try:
            self.put(deadline, check)
        except Error:
            raise
        except BaseException:  # such as KeyboardInterrupt
            # The put can still be executed. Once a retry gets a definitive response, abandon will find
            # the key.
            with contextlib.suppress(Error):
                self.put(self.cleanup_deadline(), check)
            raise

    def _touch(self, deadline: float, stop: Stop) -> float:
        """Restarts the TTL if the key still has this client's ETag, and returns when the TTL began at the earliest."""
        sent = time.monotonic()
        check = {"key": self.key, "etag": self.etag}
        self._cluster.transact([{"touch": self.key, "ttl": self.ttl}], [check], self._limits(deadline, stop))
        return sent

    def keep(self) -> str:
        """Renews the key until stop is set, and then returns "". If the key is lost, it returns the reason."""
        pause = self.time_until(RENEW_AT)
        failure = ""
        while self.stop.sleep(pause):
            remaining = self.time_until(LOSE_AT)
            if remaining <= 0:
                return "the key was not renewed in time" + failure
            try:
                sent = self._touch(time.monotonic() + remaining, self.stop)
            except Stopped:
                break
            except ConditionFailed:
                return "" if self.stop.is_set() else REPLACED  # release may have deleted the key
            except Error as error:
                failure = f": {error}"
                pause = min(self.ttl / 60, MAX_SILENCE / 10)
                continue
            if self.time_until(LOSE_AT) > 0:  # a lock that has counted as lost stays lost
                self._renewed = sent
            failure = ""
            pause = self.time_until(RENEW_AT)
        return ""

    def remove(self, deadline: float) -> bool:
        """Deletes the key if it is this client's, and reports whether it was.

        It reads the key first, because a repeated deletion cannot tell a lost response from a lost key.
        """
        item = self.get(deadline)
        if item is None or item.value != self._value or (item.etag != self.etag and not self._is_in_doubt):
            return False
        with contextlib.suppress(ConditionFailed):
            self._cluster.transact([{"delete": self.key}], [{"key": self.key, "etag": item.etag}], self._limits(deadline))
        return True

    def abandon(self, deadline: float) -> None:
        """Deletes the key if this client may have written it. After an error, the key expires."""
        if self.is_in_own_process() and (self.etag or self._is_in_doubt):
            with contextlib.suppress(Error):
                self.remove(deadline)
