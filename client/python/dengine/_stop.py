"""Cancellation of requests and sleeps, either from another thread or at a deadline."""

from __future__ import annotations

import contextlib
import math
import os
import sys
import threading
import time
from typing import Callable, Iterator


def uptime() -> float:
    """Like time.monotonic, but keeps running while the machine is suspended, as the cluster's clocks do."""
    if sys.platform == "linux":
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    if sys.platform == "darwin":
        return time.clock_gettime(time.CLOCK_MONOTONIC)
    return time.monotonic()


class Stopped(Exception):
    """A request was interrupted by its Stop. This exception never escapes the package."""


class Interrupted(BaseException):
    """The asyncio task that was waiting for a call was cancelled. This exception never escapes the package.

    Like KeyboardInterrupt, it is raised only once, so the call can still send requests to clean up.
    """


class Caller(threading.local):
    """The limits that an asyncio task places on the current thread's call."""

    cancelled: Callable[[], bool] | None = None  # once this is true, the next Stop.check raises Interrupted
    deadline = math.inf  # caps the client's timeout, for a call that had to wait for a thread


caller = Caller()


@contextlib.contextmanager
def uninterruptible() -> Iterator[None]:
    """Postpones Interrupted until after the block or the decorated function."""
    cancelled = caller.cancelled
    caller.cancelled = None
    try:
        yield
    finally:
        caller.cancelled = cancelled


def _check_interrupt() -> None:
    if caller.cancelled and caller.cancelled():
        caller.cancelled = None
        raise Interrupted


class Stop:
    """A cancellation flag that any thread can set. It is also set once its time.monotonic deadline passes.

    Unlike threading.Event.set, set() never blocks, so it is safe to call from a signal handler. It only wakes
    the thread that called sleep() most recently.
    """

    def __init__(self, deadline: float = math.inf):
        self.deadline = deadline
        self._gate = threading.Lock()  # released by set() to wake the sleeping thread

    def set(self) -> None:
        self.deadline = -math.inf
        with contextlib.suppress(RuntimeError):  # nobody is sleeping
            self._gate.release()

    def is_set(self) -> bool:
        return time.monotonic() >= self.deadline

    def check(self) -> None:
        _check_interrupt()
        if self.is_set():
            raise Stopped

    def sleep(self, seconds: float) -> bool:
        """Sleeps for the given time or until the flag is set. Returns False if the flag is set."""
        gate = threading.Lock()  # a lock created before gevent's monkey-patching would block all greenlets
        gate.acquire()
        self._gate = gate
        gate.acquire(timeout=max(min(seconds, self.deadline - time.monotonic()), 0))
        return not self.is_set()


class ProcessStop(Stop):
    """A Stop that is also set in forked processes. Under gevent, background threads survive a fork."""

    def __init__(self) -> None:
        super().__init__()
        self.pid = os.getpid()

    def is_set(self) -> bool:
        return self.pid != os.getpid() or super().is_set()


NEVER = Stop()
