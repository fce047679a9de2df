"""The exceptions of the package."""

from __future__ import annotations

from typing import NamedTuple, Sequence


class Error(Exception):
    """A request has failed. For a server's refusal, status and code are those in docs/reference/api.md."""

    def __init__(self, message: str, status: int = 0, code: str = ""):
        super().__init__(message)
        self.status = status
        self.code = code


class FailedCheck(NamedTuple):
    """A check that does not hold. etag is the one that the key has instead, or 0 if the key does not exist."""

    key: str
    etag: int


class ConditionFailed(Error):
    """A check does not hold, and nothing was written. failed lists those checks."""

    def __init__(self, message: str, failed: Sequence[FailedCheck] = ()):
        super().__init__(message, 412, "precondition_failed")
        self.failed = list(failed)


class LockHeld(ConditionFailed):
    """Another client, or another thread, has held the lock for all the time that the caller waited."""


class LockLost(Error):
    """Another client may have held the lock before it was released."""


class Unavailable(Error):
    """No server has served the request in time. Unless this is an OutcomeUnknown, nothing was written."""


class OutcomeUnknown(Unavailable):
    """The write may have been executed, or may still be.

    Read the key before you repeat a write that must not happen twice.
    """
