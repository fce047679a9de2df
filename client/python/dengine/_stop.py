"""Interrupts a request or a pause, either from another thread or at a deadline."""

from __future__ import annotations

import contextlib
import math
import os
import threading
import time


class Stopped(Exception):
    """A request was interrupted by its Stop. This exception never escapes the package."""


class Stop:
    """A flag that any thread can set, and that sets itself at a time of time.monotonic.

    Unlike threading.Event.set, set never blocks, so a signal handler may call it. It wakes only the
    thread that went to sleep last.
    """

    def __init__(self, at: float = math.inf):
        self.at = at
        self._gate = threading.Lock()  # set releases it, which wakes the thread that sleeps

    def set(self) -> None:
        self.at = -math.inf
        with contextlib.suppress(RuntimeError):  # nobody is sleeping
            self._gate.release()

    def is_set(self) -> bool:
        return time.monotonic() >= self.at

    def check(self) -> None:
        if self.is_set():
            raise Stopped

    def sleep(self, seconds: float) -> bool:
        """Waits for some time or until the flag is set, and reports whether it is still not set."""
        gate = threading.Lock()  # a lock from before gevent's patching would block all greenlets
        gate.acquire()
        self._gate = gate
        gate.acquire(timeout=max(min(seconds, self.at - time.monotonic()), 0))
        return not self.is_set()


class ProcessStop(Stop):
    """A Stop that is also set in forked processes. Under gevent, background threads survive a fork."""

    def __init__(self) -> None:
        super().__init__()
        self.pid = os.getpid()

    def is_set(self) -> bool:
        return self.pid != os.getpid() or super().is_set()


NEVER = Stop()
