"""Exceptions raised by the client."""

from __future__ import annotations

from typing import NamedTuple, Sequence


class Error(Exception):
    """A request failed. If a server rejected it, status and code are as described in docs/reference/api.md."""

    def __init__(self, message: str, status: int = 0, code: str = ""):
        super().__init__(message)
        self.status = status
        self.code = code


class FailedCheck(NamedTuple):
    """A check that failed. etag is the key's actual ETag, or 0 if the key does not exist."""

    key: str
    etag: int


class ConditionFailed(Error):
    """A check failed and nothing was written. The failed attribute lists the failed checks."""

    def __init__(self, message: str, failed: Sequence[FailedCheck] = ()):
        super().__init__(message, 412, "precondition_failed")
        self.failed = list(failed)


class LockHeld(ConditionFailed):
    """Another client or thread held the lock for as long as the caller was willing to wait."""


class LockLost(Error):
    """The lock was lost before it was released, so another client may have acquired it."""


class Unavailable(Error):
    """No server handled the request in time. Nothing was written unless this is an OutcomeUnknown."""


class OutcomeUnknown(Unavailable):
    """The write may have been executed or may yet be.

    It cannot overwrite the same client's later writes, but it can follow a read. To retry a write that must
    not happen twice, read the key and make the write conditional on its ETag.
    """
