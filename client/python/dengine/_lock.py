"""Locks and registrations, whose keys are renewed by background threads."""

from __future__ import annotations

import collections
import os
import secrets
import socket
import threading
import time
from typing import Any, Callable

from ._cluster import DEFAULT_TIMEOUT, log
from ._connection import STOP_CHECK_INTERVAL
from ._errors import Error, LockLost, OutcomeUnknown
from ._lease import LOST_FRACTION, RENEW_FRACTION, REPLACED_REASON, Lease
from ._stop import Stop, Stopped
from ._values import Data, Item, to_bytes

_MAX_VALUE_BYTES = 256  # all locks share the little room that a full cluster keeps for them


def lock_key(name: Data) -> bytes:
    return b"locks/" + to_bytes(name, "name")


def new_stored_value(value: Data) -> bytes:
    """Returns the value of a lock's key: a line that identifies this acquisition, followed by the holder's value."""
    carried = to_bytes(value, "value")
    if len(carried) > _MAX_VALUE_BYTES:
        raise ValueError(f"the lock's value is {len(carried)} bytes but the limit is {_MAX_VALUE_BYTES}; "
                         "store larger data under another key")

    identity = to_bytes(f"process {os.getpid()} on {socket.gethostname()} ({secrets.token_hex(16)})")
    return identity + b"\n" + carried if carried else identity


def to_holder(item: Item | None) -> Item | None:
    """Converts the item of a lock's key to one with only the holder's value."""
    if item is None:
        return None
    holder = item._replace(value=item.value.partition(b"\n")[2])
    holder.ttl = item.ttl
    return holder


def _start_thread(lease: Lease, name: str, keep_alive: Callable[[], None]) -> threading.Thread:
    def run() -> None:
        keep_alive()
        # Under gevent, this thread survives a fork but the threading module loses track of it. Block forever,
        # because exiting would print a traceback.
        if not lease.in_owner_process():
            threading.Event().wait()

    thread = threading.Thread(target=run, name=name, daemon=True)
    thread.start()
    return thread


class Lock:
    """A lock acquired by Client.lock. A thread renews it every third of its TTL until it is released.

    A Lock represents a single acquisition and can be used in only one with statement. Entering it again,
    from any thread, raises RuntimeError, so call Client.lock each time.

    A paused process can resume without knowing that it has lost the lock. To guard against this, pass check
    to every txn that the lock protects, and pass etag to external systems as a fencing token. It increases
    with each new holder and needs 64 bits of storage.
    """

    def __init__(self, lease: Lease):
        self.etag: int = lease.etag
        self.check: dict[str, Any] = {"key": lease.key, "etag": lease.etag}
        self._lease = lease
        self._lost_reason = ""  # empty unless the lock was lost
        self._entered = threading.Lock()  # acquired by the first with statement and never released
        self._released = threading.Lock()  # acquired by the first release() and never released
        self._thread = _start_thread(lease, "dengine lock", self._keep_alive)

    def _keep_alive(self) -> None:
        reason = self._lease.keep_alive()
        if reason:
            self._lost_reason = reason

    @property
    def lost(self) -> bool:
        """True if the key changed or went unrenewed for 80% of its TTL. Long jobs should check this periodically."""
        if not self._lost_reason and not self._lease.is_released() and self._lease.time_until(LOST_FRACTION) <= 0:
            self._lost_reason = "the key was not renewed in time"
        return bool(self._lost_reason)

    def release(self) -> None:
        """Stops renewing the lock and deletes its key, within 5 s or the client's timeout, whichever is shorter.

        Raises LockLost if the lock had already been lost. If the cluster is unavailable, this logs a
        warning and leaves the key to expire. Subsequent calls, and calls from a forked process, do nothing.
        """
        lease = self._lease
        if not lease.in_owner_process() or not self._released.acquire(blocking=False):
            return

        deadline = lease.cleanup_deadline()
        was_lost = self.lost
        lease.stop.set()
        self._thread.join(deadline - time.monotonic())

        try:
            # If the TTL has elapsed by now, the key may have expired while we were trying to reach the
            # cluster. That doesn't count as losing the lock.
            if not lease.remove(deadline) and not was_lost and lease.time_until(1) > 0:
                self._lost_reason = REPLACED_REASON
        except Error as error:
            log.warning("%r will remain until it expires: %s", lease.key, error)

        lease.record_streak()
        if self._lost_reason:
            raise LockLost(f"the lock was lost: {lease.key}: {self._lost_reason}")

    def __enter__(self) -> Lock:
        """Raises LockLost if the lock is already lost, or RuntimeError if the block would not have exclusive
        access.
        """
        key = self._lease.key
        if not self._lease.in_owner_process():
            raise RuntimeError(f"{key} belongs to the process that acquired it; call lock() after the fork")
        if not self._entered.acquire(blocking=False) or self._released.locked():
            raise RuntimeError(f"this Lock for {key} was already entered or released; write 'with db.lock(name):' each time")

        if self.lost:
            self.release()
        return self

    def __exit__(self, exc_type: object, *_: object) -> None:
        try:
            self.release()
        except LockLost as error:
            if exc_type is None:
                raise
            log.warning("%s", error)  # let the block's own exception propagate


class _Update:
    """A call to Registration.set."""

    def __init__(self, value: bytes):
        self.value = value
        self.done = Stop()
        self.rejection: Error | None = None


class Registration:
    """A key that a thread keeps alive until it is released, either explicitly or by leaving a with block."""

    def __init__(self, lease: Lease, timeout: float):
        self._lease = lease  # only the thread writes the key, so that a rewrite cannot undo a set()
        self._timeout = timeout
        self._updates: collections.deque[_Update] = collections.deque()  # oldest first
        self._wake = Stop()
        self._thread = _start_thread(lease, "dengine registration", self._keep_alive)

    def _keep_alive(self) -> None:
        lease = self._lease
        is_lost = not lease.etag
        while not lease.stop.is_set():
            self._wake = Stop()
            delay = None
            try:
                if self._apply_updates():
                    is_lost = False
                if is_lost or (lease.time_until(RENEW_FRACTION) <= 0 and lease.renew()):
                    lease.replace(time.monotonic() + DEFAULT_TIMEOUT)
                is_lost = False
            except Stopped:
                break
            except Error as error:
                log.warning("cannot register %r, retrying: %s", lease.key, error)
                is_lost, delay = True, min(lease.ttl * RENEW_FRACTION, 5)

            if not lease.stop.is_set():
                self._wake.sleep(delay or lease.time_until(RENEW_FRACTION))

        # Clean up here rather than in release(), which may time out while a put is still in flight.
        lease.abandon(lease.cleanup_deadline())

    def _apply_updates(self) -> bool:
        """Writes the newest pending value that the cluster accepts, which supersedes the older ones.

        Returns whether it wrote one.
        """
        written = False
        for update in reversed([self._updates.popleft() for _ in range(len(self._updates))]):
            try:
                if not written:
                    self._lease.change_value(update.value)
                    written = True
            except Error as error:
                update.rejection = error
            update.done.set()
        return written

    def set(self, value: Data) -> None:
        """Changes the key's value, for example to "draining", and returns once it is stored.

        The key exists throughout, and gets the new value whenever it has to be rewritten. This is safe to call
        from any thread or signal handler.

        If the cluster rejects the value, this raises Error and the registration keeps the old one. If the
        client's timeout expires first, it raises OutcomeUnknown, and the value is written once the cluster
        recovers. After a release or in a forked process, it raises RuntimeError.
        """
        self._wait_for(self._submit(value))

    def _submit(self, value: Data) -> _Update:
        update = _Update(to_bytes(value, "value"))
        self._check_active()
        self._updates.append(update)
        self._wake.set()
        return update

    def _wait_for(self, update: _Update) -> None:
        limit = Stop(time.monotonic() + self._timeout)
        try:
            while update.done.sleep(min(limit.deadline - time.monotonic(), STOP_CHECK_INTERVAL)):
                self._check_active()
                limit.check()
        except Stopped:
            raise OutcomeUnknown("the cluster is unavailable, and the outcome of the write is unknown; "
                                 f"{self._lease.key!r} will get its new value once the cluster recovers") from None
        if update.rejection:
            raise update.rejection

    def _check_active(self) -> None:
        if not self._lease.in_owner_process():
            raise RuntimeError(f"{self._lease.key} belongs to the process that registered it; call register() after the fork")
        if self._lease.is_released():
            raise RuntimeError(f"the registration of {self._lease.key} was released; call register() again")

    def release(self) -> None:
        """Stops renewing the key and deletes it, within 5 s or the client's timeout, whichever is shorter.

        If the cluster is unavailable, the key is left to expire. Subsequent calls, and calls from a forked
        process, do nothing.
        """
        lease = self._lease
        if not lease.in_owner_process() or lease.stop.is_set():
            return
        lease.stop.set()
        self._wake.set()
        self._thread.join(lease.cleanup_deadline() - time.monotonic())

    def __enter__(self) -> Registration:
        if self._lease.in_owner_process():
            self._check_active()
        return self

    def __exit__(self, *_: object) -> None:
        self.release()
