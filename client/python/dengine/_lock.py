"""Locks and registrations, whose keys are renewed by background threads."""

from __future__ import annotations

import threading
import time
from typing import Any, Callable

from ._cluster import DEFAULT_TIMEOUT, log
from ._errors import Error, LockLost
from ._lease import LOST_FRACTION, RENEW_FRACTION, REPLACED_REASON, Lease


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


class Registration:
    """A key that a thread keeps alive until it is released, either explicitly or by leaving a with block."""

    def __init__(self, lease: Lease):
        self._lease = lease
        self._thread = _start_thread(lease, "dengine registration", self._keep_alive)

    def _keep_alive(self) -> None:
        lease = self._lease
        if lease.etag:
            lease.keep_alive()

        while not lease.stop.is_set():
            try:
                lease.replace(time.monotonic() + DEFAULT_TIMEOUT)
                lease.keep_alive()
            except Error as error:
                log.warning("cannot register %r, retrying: %s", lease.key, error)
                lease.stop.sleep(min(lease.ttl * RENEW_FRACTION, 5))

        # Clean up here rather than in release(), which may time out while a put is still in flight.
        lease.abandon(lease.cleanup_deadline())

    def release(self) -> None:
        """Stops renewing the key and deletes it, within 5 s or the client's timeout, whichever is shorter.

        If the cluster is unavailable, the key is left to expire. Subsequent calls, and calls from a forked
        process, do nothing.
        """
        lease = self._lease
        if not lease.in_owner_process() or lease.stop.is_set():
            return
        lease.stop.set()
        self._thread.join(lease.cleanup_deadline() - time.monotonic())

    def __enter__(self) -> Registration:
        if self._lease.is_released():
            raise RuntimeError(f"the registration of {self._lease.key} was released; call register() again")
        return self

    def __exit__(self, *_: object) -> None:
        self.release()
