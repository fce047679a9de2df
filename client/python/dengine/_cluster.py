"""HTTP API requests and the retry loop that they all share."""

from __future__ import annotations

import json
import logging
import math
import posixpath
import ssl
import time
from typing import Any, Iterable, Mapping, NamedTuple, Sequence
from urllib.parse import quote

from ._connection import MIN_WITHDRAW_LEAD, Attempt, Server, Silent, Watchdog
from ._errors import ConditionFailed, Error, FailedCheck, OutcomeUnknown, Unavailable
from ._stop import NEVER, Stop
from ._values import Data, Item, parse_etag, parse_object, to_base64, to_bytes, to_check, to_element, to_item

log = logging.getLogger("dengine")

# client/DESIGN.md explains these limits, which are the same as in the client for Go.
DEFAULT_TIMEOUT = 15.0
MAX_WAIT = 3.0  # duration of one long poll
MAX_SILENCE = 5.0  # how long a first attempt may go without progress, at most
ENDLESS_SILENCE = 3.0  # the same limit for a request without a deadline, on top of its wait
_MIN_SILENCE = 0.1
_SUSPECT_SILENCE = 1.0  # how long calls wait for a server, with none served, before the client gives up on it
_MAX_WRITE_RETRY = 300.0  # half of the default idempotency-window
_WARNING_INTERVAL = 5.0  # between the warnings about an outage, and before the first one

_STORED = (409, 412)  # refusals that the cluster stores under the Idempotency-Key


class Limits(NamedTuple):
    """Deadlines and timeouts for a request and its attempts."""

    deadline: float | None = None  # for all attempts, in time.monotonic; if None, the client's timeout applies
    is_endless: bool = False  # the request has no deadline and is retried until stop is set
    stop: Stop = NEVER  # makes the request raise Stopped
    wait: float = 0  # how long the server may wait for a change
    silence: float = MAX_SILENCE  # an upper limit for the silence of the first attempt


class OutageLog:
    """Logs periodically, rather than on every failure, while a call retries through an outage."""

    def __init__(self) -> None:
        self._last = time.monotonic()

    def warn(self, error: Error) -> None:
        if time.monotonic() - self._last >= _WARNING_INTERVAL:
            self._last = time.monotonic()
            log.warning("dengine request failed, retrying: %s", error)


class _Rotation:
    """Tracks the server at which calls start, by its index.

    There is no lock, because one would not survive a fork or gevent's patching. At worst, a race between
    threads sends a call to the wrong server first.
    """

    def __init__(self, size: int):
        self._size = size
        self.current = 0
        self._has_served = False  # since it became the current server
        self._silence = 0.0  # how long calls have waited for it since it last served one
        self._counted = time.monotonic()  # earlier waits are already accounted for

    def served(self, index: int, has_failed_over: bool) -> None:
        """Switches to a server that served a call, if the call failed over or the current one has not served any."""
        if index == self.current or has_failed_over or not self._has_served:
            self._move_to(index, has_served=True)

    def waited(self, index: int, since: float) -> bool:
        """Records a call's wait, and reports whether the server now counts as silent. Overlapping waits count once."""
        if index != self.current:
            return False
        now = time.monotonic()
        wait = now - max(since, self._counted)
        if wait > 0:
            self._counted = now
            self._silence += wait
        return self._silence >= _SUSPECT_SILENCE

    def leave(self, index: int) -> None:
        """Moves on from a server, unless another call already has."""
        if index == self.current:
            self._move_to((index + 1) % self._size, has_served=False)

    def _move_to(self, index: int, has_served: bool) -> None:
        self.current = index
        self._has_served = has_served
        self._silence = 0
        self._counted = time.monotonic()


class Cluster:
    """The servers of a client."""

    def __init__(self, servers: Sequence[Server], token: str, timeout: float):
        self.timeout = timeout
        self._servers = servers
        self._rotation = _Rotation(len(servers))
        self._headers = {"Authorization": "Bearer " + token} if token else {}

    def read(self, keys: Iterable[Data], limits: Limits, consistency: str = "linearizable") -> dict[str, Item]:
        """Returns those of the keys that exist."""
        names = [to_base64(key) for key in keys]
        if not names:
            return {}
        page = self.call("/kv/get?consistency=" + consistency, "items", limits, {"keys_base64": names})
        return {item.key: item for item in map(to_item, page["items"]) if item.etag}

    def await_change(self, key: str, etag: int, limits: Limits) -> Item | None:
        """Blocks until a key's ETag changes and returns its item, or None if it is gone. limits apply to each poll."""
        path = f"{_key_path(key)}?raw&wait={MAX_WAIT}s"
        headers = {"If-None-Match": f'"{etag}"'} if etag else {}
        while True:
            deadline = time.monotonic() + MAX_WAIT + 3 * ENDLESS_SILENCE
            try:
                response = self.send(path, limits._replace(deadline=deadline, wait=MAX_WAIT), None, headers)
            except Error as error:
                if error.code != "key_not_found":
                    raise
                if etag:
                    return None
                continue
            if response.status == 304:
                continue
            item = Item(key, response.body, parse_etag(response.headers.get("ETag", "")))
            if not item.etag:
                raise _unexpected(response)
            if item.etag != etag:
                return item

    def transact(self, writes: Iterable[Mapping[str, Any]], checks: Iterable[Mapping[str, Any]],
                 limits: Limits, headers: Mapping[str, str] | None = None) -> list[dict[str, int]]:
        body = {"if": [to_check(c) for c in checks], "then": [to_element(w) for w in writes]}
        results = self.call("/kv/txn", "results", limits, body, headers)["results"]
        return [{name: int(str(value).strip('"')) for name, value in result.items()} for result in results]

    def call(self, path: str, field: str, limits: Limits, body: Any = None, headers: Mapping[str, str] | None = None) -> dict[str, Any]:
        """Sends a request, and returns the JSON of its response, which must have a field."""
        response = self.send(path, limits, None if body is None else json.dumps(body).encode(), headers or {})
        fields = parse_object(response.body)
        if field not in fields:
            raise _unexpected(response)
        return fields

    def send(self, path: str, limits: Limits, body: bytes | None, headers: Mapping[str, str]) -> Attempt:
        """Tries each server in turn until one gives a definitive response."""
        is_write = path == "/kv/txn"
        began = time.time()  # the wall clock keeps running while the host sleeps
        headers = {**self._headers, **headers}
        deadline, silence = self._first_limits(limits)
        pause = 0.01
        max_pause = silence / 10
        min_time = max_pause  # the least time that makes another attempt worthwhile
        outage = OutageLog()
        doubt: Error | None = None  # of the last attempt that may have executed the write
        untrusted = 0  # attempts in a row that have met a bad certificate
        has_asked_again = False
        needs_new_connection = False
        has_failed_over = False
        index = self._rotation.current
        while True:
            server = self._servers[index]
            # A new connection to the only server leaves nothing else to save time for.
            is_only_server = len(self._servers) == 1 and not limits.is_endless
            watchdog = Watchdog(max(silence, limits.silence) if is_only_server else silence, silence, deadline, limits.stop)
            try:
                attempt = server.attempt(path, body, headers, limits.wait, watchdog, needs_new_connection)
            except BaseException:  # the caller may have a shorter timeout of its own, such as gevent.Timeout
                if self._rotation.waited(index, watchdog.silent_since):
                    self._leave(index, has_lost_connection=True)
                raise
            if not _is_retried(attempt.status):
                self._rotation.served(index, has_failed_over)
                if doubt and not attempt.from_dengine:
                    # A proxy cannot know the outcome of the earlier attempt.
                    raise _unavailable(_to_error(server.url, attempt), doubt)
            if attempt.status in (200, 304):
                return attempt
            error = _to_error(server.url, attempt)
            if is_write and _may_have_executed(attempt):
                doubt = error
            untrusted = untrusted + 1 if isinstance(attempt.failure, ssl.SSLCertVerificationError) else 0
            if not _is_retried(attempt.status) or untrusted == len(self._servers):
                if not doubt or _settles_write(attempt, error):
                    raise error from attempt.failure
                # In a series, a quota rejection is stored, so one more attempt shows whether it is
                # final.
                if attempt.status != 507 or has_asked_again:
                    break
                has_asked_again = True
            # Running out of time may be the caller's fault, so on its own it only moves this call.
            ran_out_of_time = isinstance(attempt.failure, Silent) or attempt.is_withdrawn
            is_servers_fault = not ran_out_of_time or self._rotation.waited(index, watchdog.silent_since)
            if is_servers_fault:
                self._leave(index, has_lost_connection=attempt.failure is not None)
            needs_new_connection = not is_servers_fault  # the idle connections are kept, but they may be dead
            index = (index + 1) % len(self._servers)
            has_failed_over = True
            if ran_out_of_time:
                silence *= 2  # the cluster may only be slow
            if attempt.is_withdrawn:
                min_time = max(min_time, 2 * MIN_WITHDRAW_LEAD)  # the next attempt may have to be withdrawn too
            if limits.is_endless:
                silence = min(silence, 2 * MAX_SILENCE)
                outage.warn(error)
            limits.stop.sleep(min(pause, deadline - time.monotonic()))
            # An attempt that is cut off immediately would only turn a refused write into one with an unknown
            # outcome. This is checked after the pause, because a busy machine oversleeps.
            is_last = deadline - time.monotonic() < min_time
            if is_last:
                limits.stop.sleep(deadline - time.monotonic())
            limits.stop.check()
            pause = min(2 * pause, max_pause)
            may_be_forgotten = is_write and time.time() - began > _MAX_WRITE_RETRY  # as after a pause of this process
            if is_last or may_be_forgotten:
                break
        raise _unavailable(error, doubt) from attempt.failure

    def _first_limits(self, limits: Limits) -> tuple[float, float]:
        """Returns the deadline and the silence limit for a request that starts now.

        The first attempt gets half of the time: enough for either of the two round trips that a new connection
        needs, while a server that hangs still leaves time for another one.
        """
        if limits.is_endless:
            return math.inf, ENDLESS_SILENCE
        now = time.monotonic()
        deadline = now + self.timeout if limits.deadline is None else limits.deadline
        return deadline, min(max((deadline - now - limits.wait) / 2, _MIN_SILENCE), limits.silence)

    def _leave(self, index: int, has_lost_connection: bool) -> None:
        """Moves the whole client on from a server that has failed."""
        self._rotation.leave(index)
        # What has broken one connection, such as a NAT that has lost its table, has broken the idle ones too.
        if has_lost_connection:
            for server in self._servers:
                server.close_idle()


def _key_path(key: str) -> str:
    """Returns the URL path for a key.

    Some proxies reject %2F, so slashes and dots are encoded only if a proxy might otherwise
    normalize the path into that of a different key.
    """
    escaped = "/kv/" + quote(to_bytes(key), safe="")
    plain = escaped.replace("%2F", "/")
    if posixpath.normpath(plain) != plain.removesuffix("/"):
        return escaped.replace(".", "%2E")
    return plain


def _is_retried(status: int) -> bool:
    """Reports whether another attempt can get a better response than one with this status, or with none.

    Proxies report their own trouble with 408, 429, 500 and further statuses from 520 on.
    """
    return status in (0, 408, 429) or (status >= 500 and status not in (501, 505, 507))


def _may_have_executed(attempt: Attempt) -> bool:
    if attempt.failure is not None:
        return attempt.is_sent
    outcome: str = attempt.headers.get("Dengine-Outcome", "")
    return outcome != "not-applied" if outcome else attempt.status >= 500


def _settles_write(attempt: Attempt, error: Error) -> bool:
    """Reports whether a refusal also holds for earlier attempts of the same write."""
    is_replayed: bool = attempt.headers.get("Idempotency-Replayed") == "true"
    return is_replayed or attempt.status in _STORED or error.code == "bad_request"


def _unavailable(last: Error, doubt: Error | None) -> Unavailable:
    """Returns the error for a request that got no definitive response."""
    if doubt is None:
        return Unavailable(f"the cluster is unavailable: {last}", last.status, last.code)
    message = f"the cluster is unavailable, and the outcome of the write is unknown: {doubt}"
    # The message of a later refusal would say that the write was not executed, so only its code is shown.
    if last is not doubt and last.status:
        message += f"; a retry got status {last.status} {last.code}"
    return OutcomeUnknown(message, doubt.status, doubt.code)


def _unexpected(response: Attempt) -> Error:
    return Error(f"unexpected response ({response.body[:100]!r}): the server may not be dengine; check the url")


def _to_error(url: str, attempt: Attempt) -> Error:
    if isinstance(attempt.failure, ssl.SSLCertVerificationError):
        return Error(f"{url}: {attempt.failure}; for a private CA, set DENGINE_CERTS to the directory that contains its ca.crt")
    if attempt.failure is not None:
        return Error(f"{url}: {attempt.failure}")
    fields = parse_object(attempt.body)
    message = f"{url}: {fields.get('message') or f'status {attempt.status}'}"
    code = fields.get("error")
    if attempt.is_withdrawn and code == "client_left":  # the server's message would blame the caller
        message = f"{url}: the server could not execute the write in time and dropped it; the cluster may have no leader"
    if code != "precondition_failed":
        return Error(message, attempt.status, code if isinstance(code, str) else "")
    failed = [FailedCheck(item.key, item.etag) for item in map(to_item, fields.get("failed", []))]
    return ConditionFailed(message + "".join(f" (key {check.key[:100]!r})" for check in failed[:3]), failed)
