"""Runs blocking calls in threads on behalf of asyncio tasks."""

from __future__ import annotations

import asyncio
import atexit
import collections
import concurrent.futures
import math
import os
import sys
import threading
from typing import Any, Callable, Generic, TypeVar

from ._stop import Interrupted, caller

# Starting a thread blocks the event loop until the thread runs, so threads wait briefly for another call.
_IDLE_TIMEOUT = 0.25
_CLEANUP_WAIT = 1.0  # how long a cancelled task waits for its thread
_EXIT_WAIT = 5.0  # how long the process waits for clean_up before exiting

_T = TypeVar("_T")


class Call(Generic[_T]):
    """A blocking function that runs in a Pool."""

    def __init__(self, function: Callable[[], _T]):
        self._function = function
        self.future: concurrent.futures.Future[_T] = concurrent.futures.Future()
        self.future.set_running_or_notify_cancel()  # keeps asyncio from cancelling the future
        self._waiter: asyncio.Future[_T] | None = None
        self._interrupted = False

    def _is_cancelled(self) -> bool:
        # Task.cancel cancels the waiter immediately, whereas the task only finds out when it next runs.
        return self._interrupted or (self._waiter is not None and self._waiter.cancelled())

    def run(self) -> None:
        """Runs the function in the current thread, unless the call has already been interrupted."""
        if self._is_cancelled():
            self.future.set_exception(Interrupted())
            return

        caller.cancelled = self._is_cancelled
        try:
            self.future.set_result(self._function())
        except BaseException as error:
            self.future.set_exception(error)

    async def result(self) -> _T:
        """Waits for the result. If the task is cancelled, this interrupts the function without waiting for it."""
        try:
            self._waiter = asyncio.wrap_future(self.future)
            return await self._waiter
        except asyncio.CancelledError:
            self._interrupted = True
            raise


class Pool:
    """Runs calls in order on a limited number of threads.

    Unlike a ThreadPoolExecutor's, its threads exit when they are idle and don't keep the process from exiting.
    """

    def __init__(self, max_threads: float):
        self._max_threads = max_threads
        self._reset()

    def _reset(self) -> None:
        self._pid = os.getpid()
        self._condition = threading.Condition()  # guards the attributes below
        self._queue: collections.deque[Call[Any]] = collections.deque()
        self._threads = 0
        self._idle = 0

    def submit(self, function: Callable[[], _T]) -> Call[_T]:
        if self._pid != os.getpid():  # threads do not survive a fork
            self._reset()

        call = Call(function)
        with self._condition:
            if self._idle <= len(self._queue) and self._threads < self._max_threads:
                threading.Thread(target=self._work, name="dengine call", daemon=True).start()
                self._threads += 1
            self._queue.append(call)
            self._condition.notify()
        return call

    def _work(self) -> None:
        while True:
            with self._condition:
                self._idle += 1
                self._condition.wait_for(lambda: self._queue, _IDLE_TIMEOUT)
                self._idle -= 1
                if not self._queue:
                    self._threads -= 1
                    return
                call = self._queue.popleft()
            call.run()


unlimited = Pool(math.inf)  # for calls that block by design, and for those that must not wait their turn

_cleanups: set[concurrent.futures.Future[None]] = set()  # those that are still running
atexit.register(lambda: concurrent.futures.wait(_cleanups.copy(), _EXIT_WAIT))
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_cleanups.clear)


async def clean_up(function: Callable[[], None], cancelled: bool) -> None:
    """Runs a function to completion, even if the task is cancelled.

    If the task has already been cancelled, or is cancelled now, it only waits briefly, so that an outage does
    not hold it up.
    """
    if sys.is_finalizing():  # an abandoned task is being destroyed, and starting a thread would hang
        return

    try:
        future = unlimited.submit(function).future
    except RuntimeError:  # out of threads; blocking the event loop is better than renewing a lock forever
        function()
        return

    _cleanups.add(future)
    future.add_done_callback(_cleanups.discard)
    if cancelled:
        await _wait_briefly(future)
        return

    try:
        await asyncio.wrap_future(future)
    except asyncio.CancelledError:
        await _wait_briefly(future)
        raise


async def _wait_briefly(future: concurrent.futures.Future[Any]) -> None:
    """Waits for a future for up to _CLEANUP_WAIT, and ignores its result."""
    waiter = asyncio.wrap_future(future)
    try:
        await asyncio.wait([waiter], timeout=_CLEANUP_WAIT)
    finally:
        waiter.cancel()  # also keeps asyncio from logging its exception
