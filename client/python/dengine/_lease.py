"""A key with a TTL, on which locks and registrations are built."""

from __future__ import annotations

import contextlib
import math
import os
import time
from typing import Any, Mapping

from ._cluster import DEFAULT_TIMEOUT, MAX_PROGRESS_LIMIT, Cluster, Limits, OutageLog, Streak, UninterpretableResponse
from ._errors import ConditionFailed, Error, FailedCheck, LockHeld, OutcomeUnknown, Unavailable
from ._stop import NEVER, ProcessStop, Stop, Stopped, uninterruptible, uptime
from ._values import OVERDUE_TTL, Data, Duration, Item, encode_txn, to_bytes, to_item, to_key, to_seconds
from ._writes import close_abandoned

# Fractions of the TTL, measured from when the last renewal was first sent.
RENEW_FRACTION = 0.33
LOST_FRACTION = 0.8

REPLACED_REASON = "the key expired or another client changed it"

_OUTAGE_BACKOFF = 0.25  # delay before retrying a lock during an outage

# These only serve to take turns at a lock, and are not needed for mutual exclusion. See client/lockqueue.go.
_MAX_YIELD = 0.25  # the longest that a client leaves a free lock to others
_YIELD_BACKOFF = 0.004  # the initial delay before it checks on them
_MAX_STREAK = 1.0  # how long a client may keep reacquiring a lock without going through its queue


class Lease:
    """A key with a TTL that this client writes, renews and deletes.

    Its writes are safe to retry without an Idempotency-Key, so they keep working when the deduplication table
    is full. Deadlines are time.monotonic values.
    """

    def __init__(self, cluster: Cluster, key: Data, value: Data, ttl: Duration):
        self.key = to_key(key)
        self.ttl = to_seconds(ttl, "ttl")
        if not 1 <= self.ttl < math.inf:
            raise ValueError(f"ttl of {self.key!r} is {ttl}: want at least 1 second")

        self.etag = 0  # returned by the last acknowledged put
        self.stop = ProcessStop()  # set to stop renewing
        self._cluster = cluster
        self._value = to_bytes(value, "value")
        self._in_doubt = False  # a later put may have changed the ETag
        self._renewed_at = 0.0  # the uptime when the last acknowledged put or renewal was first sent
        self._ticket = 0  # the first ETag that acquire saw on the key, which is its place in the queue
        self._claim = 0.0  # how long acquire needs to write the key; zero until it has lost a race
        self._streak_start = 0.0  # when the streak that this lock is part of began

    def in_owner_process(self) -> bool:
        """Returns whether this process created the lease. A forked child must not touch its parent's key."""
        return self.stop.pid == os.getpid()

    def is_released(self) -> bool:
        return self.in_owner_process() and self.stop.is_set()

    def time_until(self, fraction: float) -> float:
        """Returns the number of seconds until the given fraction of the TTL has elapsed."""
        return self._renewed_at + self.ttl * fraction - uptime()

    def cleanup_deadline(self) -> float:
        """Returns the deadline for deleting the key, starting from now."""
        return time.monotonic() + min(self._cluster.timeout, 5)

    def _limits(self, deadline: float, stop: Stop = NEVER) -> Limits:
        """Returns limits that are short enough for a renewal to fail over from a hung server."""
        return Limits(deadline=deadline, stop=stop, max_progress_limit=min(self.ttl / 6, MAX_PROGRESS_LIMIT))

    def _write(self, write: Mapping[str, Any], etag: int, deadline: float, stop: Stop = NEVER) -> list[dict[str, int]]:
        """Executes a write if the key has the given ETag, or is absent if that is 0."""
        txn = encode_txn([write], [{"key": self.key, "etag": etag}])
        try:
            return self._cluster.send_txn(txn, self._limits(deadline, stop), {})
        except UninterpretableResponse as error:  # our callers would retry Unavailable forever
            raise Error(str(error), error.status) from error

    def _first_write_deadline(self, deadline: float) -> float:
        """Caps the deadline for acquiring the key at half of the TTL, to leave time to renew it."""
        return min(deadline, time.monotonic() + self.ttl / 2)

    def get(self, deadline: float, stop: Stop = NEVER) -> tuple[Item | None, bool]:
        """Returns the key's item or, if it does not exist, whether other clients are queued to create it."""
        for fields in self._cluster.read_json([self.key], self._limits(deadline, stop)):
            item = to_item(fields)
            return item if item.etag else None, bool(fields.get("queued"))
        return None, False

    def replace(self, deadline: float) -> None:
        """Writes the key, whatever its current value."""
        while True:
            item, _ = self.get(deadline, self.stop)
            with contextlib.suppress(ConditionFailed):
                # The key is still ours if it has outlasted an outage, or if only the response to our put was lost.
                # Writing it again would wake every watcher.
                if item and item.value == self._value and (item.etag == self.etag or self._in_doubt):
                    self._adopt(item, deadline)
                else:
                    self._put(deadline, item.etag if item else 0)
                return

    def change_value(self, value: bytes) -> None:
        """Writes another value, retrying through outages. If that raises Error or Stopped, the old value remains."""
        old, self._value = self._value, value
        outage = OutageLog()
        try:
            while True:
                try:
                    return self.replace(time.monotonic() + DEFAULT_TIMEOUT)
                except Unavailable as error:
                    outage.warn(error)
                    self.stop.sleep(_OUTAGE_BACKOFF)
        except Error, Stopped:
            if self.stop.is_set() and self._in_doubt:  # the release will only recognize the old value
                self.abandon(self.cleanup_deadline())
            self._value = old
            raise

    @uninterruptible()  # an abandoned put could be executed after the cleanup
    def _put(self, deadline: float, etag: int) -> None:
        """Writes the key. The check of its ETag keeps a delayed copy from replacing a later value."""
        # Renewals and releases must not depend on closing, which a full deduplication table can prevent.
        close_abandoned(self._cluster, to_bytes(self.key), self._limits(deadline))

        sent = uptime()
        was_in_doubt = self._in_doubt
        self._in_doubt = True

        write = {"put": self.key, "value": self._value, "ttl": self.ttl}
        try:
            results = self._write(write, etag, self._first_write_deadline(deadline))
        except Error as error:
            # A retried put fails its check if the first attempt was executed.
            unknown = isinstance(error, OutcomeUnknown) or isinstance(error.__cause__, OutcomeUnknown)
            self._in_doubt = was_in_doubt or unknown or isinstance(error, ConditionFailed)
            raise

        self.etag = results[0]["etag"]
        self._in_doubt = False
        self._renewed_at = sent

    def acquire(self, wait: float) -> None:
        """Waits until no other client holds the key, then writes it.

        The first attempt always runs to completion, even if it takes longer than wait.
        """
        stop = Stop(time.monotonic() + wait)
        if not self._yield_after_streak(min(_MAX_YIELD, wait / 4)):
            self._acquire(stop)
        self._streak_start = self._streak_start or time.monotonic()

    def record_streak(self) -> None:
        """Tells the next call to acquire that this lock has just been released."""
        self._cluster.last_streak = Streak(self.key, self.etag, self._streak_start, time.monotonic())

    def _yield_after_streak(self, limit: float) -> bool:
        """Goes through the queue if the client has been reacquiring the lock for too long.

        Only the queue takes account of waiters on other nodes. Returns whether the lock was acquired.
        """
        last, now = self._cluster.last_streak, time.monotonic()
        if not last or last.key != self.key or now - last.end > _MAX_YIELD:
            return False
        if now - last.start < _MAX_STREAK:
            self._streak_start = last.start
            return False

        with contextlib.suppress(Stopped, Error):  # the caller can still try normally
            return self._acquire_in_turn(last.etag, Stop(now + limit))
        return False

    def _acquire(self, stop: Stop) -> None:
        outage = OutageLog()
        last_error = self._try_acquire(min(self._cluster.timeout, MAX_PROGRESS_LIMIT), self._cluster.timeout, NEVER)

        with contextlib.suppress(Stopped):
            while last_error and not stop.is_set():
                try:
                    if not isinstance(last_error, LockHeld):
                        outage.warn(last_error)
                        stop.sleep(_OUTAGE_BACKOFF)
                    else:
                        with self._cluster.take_turn(self.key, stop):
                            if self._acquire_in_turn(last_error.failed[0].etag, stop):
                                return
                    last_error = self._try_acquire(DEFAULT_TIMEOUT, DEFAULT_TIMEOUT, stop)
                except Unavailable as error:
                    last_error = error

        if last_error:
            raise last_error

    def _acquire_in_turn(self, etag: int, stop: Stop) -> bool:
        """Queues for the key and writes it once it is absent. Returns False if the key must be read again."""
        self._ticket = self._ticket or etag
        self._streak_start = 0.0
        while item := self._cluster.wait_for_change(self.key, self._ticket, Limits(stop=stop), self._claim):
            if item.value == self._value:
                return False

        start = time.monotonic()
        try:
            self._create_or_adopt(None, start + DEFAULT_TIMEOUT, stop)
        except (ConditionFailed, Unavailable):
            self._claim = 2 * (time.monotonic() - start)
            return False
        return True

    def _try_acquire(self, read_timeout: float, timeout: float, stop: Stop) -> LockHeld | Unavailable | None:
        """Tries to write the key. Returns None on success, or the error that prevented it.

        The first read must succeed within read_timeout. Once that has shown that the cluster is up, the full
        timeout applies. stop aborts a read immediately, but a write is given a grace period because it could
        still be executed.
        """
        start = time.monotonic()
        deadline = start + read_timeout
        yield_until, backoff = start + min(_MAX_YIELD, timeout / 4), _YIELD_BACKOFF
        tried_overdue = False
        while True:
            try:
                item, queued = self.get(deadline, stop)
            except Unavailable as error:
                return error
            if item and item.value != self._value and item.ttl == OVERDUE_TTL and not tried_overdue:
                # In a burst of expiring keys, it takes a write to remove this one.
                item, tried_overdue = None, True
            if item and item.value != self._value:
                holder = item.value[:200].decode(errors="replace")
                return LockHeld(f"another client holds {self.key}: {holder!r}", [FailedCheck(self.key, item.etag)])

            deadline = start + timeout
            if queued and time.monotonic() < yield_until:  # the lock is being handed over
                stop.sleep(min(backoff, yield_until - time.monotonic()))
                backoff *= 2
                continue

            try:
                self._create_or_adopt(item, deadline, stop)
                return None
            except ConditionFailed:
                pass
            except Unavailable as error:
                if time.monotonic() >= deadline:
                    return error

    def _create_or_adopt(self, existing: Item | None, deadline: float, stop: Stop) -> None:
        """Creates the key, or adopts the one written by an earlier put whose response was lost."""
        deadline = min(deadline, max(stop.deadline, self.cleanup_deadline()))
        if existing:
            self._adopt(existing, deadline)
            return

        try:
            self._put(deadline, 0)
        except Error:
            raise
        except BaseException:  # such as KeyboardInterrupt
            # The put can still be executed. Once a retry gets a definitive response, abandon will find
            # the key.
            with contextlib.suppress(Error):
                self._put(self.cleanup_deadline(), 0)
            raise

    def _adopt(self, item: Item, deadline: float) -> None:
        self.etag = item.etag
        self._renewed_at = self._touch(self._first_write_deadline(deadline), self.stop)

    def _touch(self, deadline: float, stop: Stop) -> float:
        """Resets the TTL if the key still has our ETag. Returns the earliest time at which the new TTL can have started."""
        sent = uptime()
        self._write({"touch": self.key, "ttl": self.ttl}, self.etag, deadline, stop)
        return sent

    def keep_alive(self) -> str:
        """Renews the key periodically. Returns "" when stop is set, or the reason if the key is lost."""
        while self.stop.sleep(self.time_until(RENEW_FRACTION)):
            if reason := self.renew():
                return reason
        return ""

    def renew(self) -> str:
        """Resets the TTL, retrying until stop is set. Returns the reason if the key is lost, and "" otherwise."""
        failure = ""
        while (remaining := self.time_until(LOST_FRACTION)) > 0:
            try:
                sent = self._touch(time.monotonic() + remaining, self.stop)
            except Stopped:
                return ""
            except ConditionFailed:
                return "" if self.stop.is_set() else REPLACED_REASON  # release may have deleted the key
            except Error as error:
                failure = f": {error}"
                if not self.stop.sleep(min(self.ttl / 60, MAX_PROGRESS_LIMIT / 10)):
                    return ""
                continue

            if self.time_until(LOST_FRACTION) > 0:  # a late renewal must not revive a lock that is already considered lost
                self._renewed_at = sent
                return ""
        return "the key was not renewed in time" + failure

    def remove(self, deadline: float) -> bool:
        """Deletes the key if we still own it, and returns whether we owned it.

        It reads the key first, because a retried delete fails the same way whether we lost the key or just
        the first response.
        """
        item, _ = self.get(deadline)
        if item is None or item.value != self._value or (item.etag != self.etag and not self._in_doubt):
            return False

        with contextlib.suppress(ConditionFailed):
            self._write({"delete": self.key}, item.etag, deadline)
        return True

    @uninterruptible()
    def abandon(self, deadline: float) -> None:
        """Deletes the key if we may have written it. If that fails, the key is left to expire."""
        if self.in_owner_process() and (self.etag or self._in_doubt):
            with contextlib.suppress(Error):
                self.remove(deadline)
