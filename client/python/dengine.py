"""A client for dengine: keys, transactions, watches, locks and registrations.

    db = dengine.Client("lb1:8080,lb2:8080")
    db.put("colour", "blue")
    with db.lock("report") as lock:
        db.txn([{"put": "report/last", "value": "today"}], lock.check)

After a network error, or the status 502, 503 or 504, a request is repeated at the next address. A
write is executed once, however often it is repeated. Calls that outlast an outage report it as a
warning to the logger "dengine".

Keys and values are str. Bytes that are not UTF-8 appear as with errors="surrogateescape", and bytes
are accepted too. Durations are seconds. The module needs Python 3.9, and only the standard library.
"""

from __future__ import annotations

import base64
import collections
import contextlib
import http.client
import json
import logging
import math
import os
import secrets
import socket
import ssl
import threading
import time
import weakref
from typing import Any, Dict, Iterable, Iterator, List, Mapping, NamedTuple
from urllib.parse import quote, urlencode, urlsplit

__all__ = ["Client", "Item", "Lock", "Registration", "Error", "ConditionFailed", "Unavailable", "LockLost"]

_log = logging.getLogger("dengine")

# client/DESIGN.md explains these limits, which are the same as in the client for Go.
_MAX_WAIT = 20.0  # of one read that waits for a change
_SILENCE = 5.0  # after this time without a byte, an attempt has failed
_MAX_WRITE_RETRY = 300.0  # half of the default idempotency-window
_MAX_IDLE = 30.0  # of a connection
_OUTAGE_PAUSE = 0.25
_RESTART_PAUSE = 0.1  # before a watch reads all keys again
_CLEANUP_TIME = 5.0  # for the deletion of a lock or a registration
_RENEW_AT = 0.33  # of the TTL
_LOSE_AT = 0.8

_RETRIED = (502, 503, 504)
_STORED = (409, 412)  # refusals that the cluster stores under the Idempotency-Key
_BYTE_FIELDS = ("key", "value", "put", "delete", "delete_prefix", "add", "touch")


class Item(NamedTuple):
    """A key with its value. etag grows with each write of the cluster, and is 0 for a deleted key."""

    key: str
    value: str
    etag: int


class Error(Exception):
    """A request has failed. For a refusal, status and code are those in docs/api.md."""

    def __init__(self, message: str, status: int = 0, code: str = ""):
        super().__init__(message)
        self.status = status
        self.code = code


class ConditionFailed(Error):
    """A condition does not hold, and nothing was written. From lock: another client holds the lock."""


class Unavailable(Error):
    """No server has decided the request in time. A write may have been executed, or may still be."""


class LockLost(Error):
    """Another client may have held the lock before it was released."""


class Client:
    """Sends requests to one cluster. Threads and forked processes may share it, and it needs no closing."""

    def __init__(self, url: str | Iterable[str] | None = None, token: str | None = None,
                 certs: str | os.PathLike[str] | None = None, timeout: float = 15):
        """Raises ValueError or OSError if a setting is invalid. It makes no connection.

        url has addresses of balancers or nodes, as a list or separated by commas. token is the secret
        of a token. certs is a directory with ca.crt, and makes addresses without a scheme use TLS. The
        defaults are DENGINE_URL (or 127.0.0.1:8080), DENGINE_TOKEN and DENGINE_CERTS.

        timeout is how long a request is repeated after its first failure. A write is repeated for at
        most 5 minutes, because the cluster forgets it after 10.
        """
        url = url or os.environ.get("DENGINE_URL") or "127.0.0.1:8080"
        token = (token or os.environ.get("DENGINE_TOKEN", "")).strip()
        certs = certs or os.environ.get("DENGINE_CERTS")
        if not timeout > 0:
            raise ValueError(f"timeout is {timeout}: want a positive number of seconds")
        if not (token.isascii() and token.isprintable()):
            raise ValueError("the token has a line break or another special character: pass only its secret")
        addresses = url.split(",") if isinstance(url, str) else url
        self._servers = [_Server(address, certs) for address in addresses]
        self._current = 0  # position of the server that gets the next request
        self._headers = {"Authorization": "Bearer " + token} if token else {}
        self._timeout = timeout

    def get(self, key: str | bytes) -> Item | None:
        """Returns a key, or None if it does not exist."""
        return self._get(key, _Limits())

    def put(self, key: str | bytes, value: str | bytes, ttl: float | None = None,
            etag: int | None = None, if_absent: bool = False) -> int:
        """Stores a value, and returns its ETag. The key expires after ttl, which is at least 1.

        With etag, the key must have that ETag. With if_absent, it must not exist. The errors are those of txn.
        """
        checks: List[Dict[str, Any]] = [] if etag is None else [{"key": key, "etag": etag}]
        if if_absent:
            checks.append({"key": key, "exists": False})
        return self.txn([{"put": key, "value": value, "ttl": ttl}], *checks)[0]["etag"]

    def delete(self, key: str | bytes, etag: int | None = None) -> None:
        """Removes a key, if it exists. With etag, the key must have that ETag. The errors are those of txn."""
        checks = [] if etag is None else [{"key": key, "etag": etag}]
        self.txn([{"delete": key}], *checks)

    def txn(self, writes: Iterable[Mapping[str, Any]], *checks: Mapping[str, Any]) -> List[Dict[str, int]]:
        """Executes writes in their order, as one step and once, if all checks hold.

        A write is {"put": key, "value": v, "ttl": 60}, {"delete": key}, {"delete_prefix": prefix} or
        {"add": key, "by": 1}. A check is {"key": key, "etag": 7} or {"key": key, "exists": False}, and
        needs the right to read the key. Each write has a result: "etag" for put and add, "value" with
        the sum of add, and "deleted" with the number of keys of delete_prefix.

        Raises ConditionFailed if a check does not hold, and Unavailable if the outcome is unknown. After
        another Error, nothing was written.
        """
        return self._transact(writes, checks, _Limits(), {"Idempotency-Key": secrets.token_hex(16)})

    def list(self, prefix: str | bytes = "") -> Iterator[Item]:
        """Yields all keys with a prefix, in byte order. Each page of up to 1,000 keys is from one state."""
        query: Dict[str, Any] = {"prefix": _to_bytes(prefix)}
        while True:
            page = self._call("/kv?limit=1000&" + urlencode(query), "items", _Limits())
            yield from map(_to_item, page["items"])
            if "cursor" not in page:
                return
            query = {"cursor": page["cursor"]}

    def watch(self, prefix: str | bytes) -> Iterator[Dict[str, Item]]:
        """Yields all keys with a prefix: at once, and after each change. It outlasts outages.

        Each time, the dict is one state of the cluster, but states in between may be skipped. Only
        changes are transferred. The dict is the same one each time, and is updated between the runs of
        the loop's body. Do not change it, and copy it to keep a state or to pass it to another thread.
        """
        items: Dict[str, Item] = {}
        for _ in self._follow(prefix, items):
            yield items

    def changes(self, prefix: str | bytes) -> Iterator[List[Item]]:
        """Is watch for a caller that needs to know what has changed.

        It yields all keys with a prefix, and then each time the keys that differ from the previous
        state, in byte order. A key that was deleted or has expired has the etag 0.
        """
        return self._follow(prefix, {})

    def lock(self, name: str | bytes, ttl: float = 10, wait: float = math.inf) -> Lock:
        """Takes the lock with a name, which is the key locks/NAME. Use the result in a with statement.

        If the holder dies, the lock expires after ttl. If another client holds the lock for all of
        wait, this raises ConditionFailed. Waiting clients have no order, and outlast outages.
        """
        holder = f"process {os.getpid()} on {socket.gethostname()} ({secrets.token_hex(16)})"
        lease = _Lease(self, b"locks/" + _to_bytes(name), holder, ttl)
        try:
            lease.acquire(time.monotonic() + wait)
            return Lock(lease)
        except BaseException:
            lease.abandon()
            raise

    def register(self, key: str | bytes, value: str | bytes, ttl: float = 10) -> Registration:
        """Keeps a key present in the background. Use the result in a with statement.

        If the process dies, the key expires after ttl. The key is written again if it has expired or was
        changed, also after an outage. Raises Error if the cluster refuses the key at the beginning.
        """
        lease = _Lease(self, key, value, ttl)
        try:
            self._get(key, lease.limits(ttl / 2))  # without the right to read, each renewal would fail
            lease.put()
        except Unavailable as error:
            _outlast(key, error)
        return Registration(lease)

    def _get(self, key: str | bytes, limits: _Limits) -> Item | None:
        page = self._call("/kv/get", "items", limits, {"keys_base64": [_to_base64(key)]})
        item = _to_item(page["items"][0])
        return item if item.etag else None

    def _wait(self, key: str | bytes, etag: int, wait: float) -> None:
        """Blocks until a key has another ETag, or for wait."""
        # Dots and slashes are encoded too, so that no proxy shortens a path with ".." or "//".
        path = quote(_to_bytes(key), safe="").replace(".", "%2E")
        try:
            self._send(f"/kv/{path}?wait={max(wait, 0.001):.3f}s", _Limits(wait=wait), None, {"If-None-Match": f'"{etag}"'})
        except Error as error:
            if error.code != "key_not_found":
                raise

    def _follow(self, prefix: str | bytes, items: Dict[str, Item]) -> Iterator[List[Item]]:
        """Keeps items equal to the keys with a prefix, and yields what it has changed."""
        since = ""
        is_first = True
        while True:
            # Without a position, a key is deleted unless a page has it.
            updates = {} if since else {key: Item(key, "", 0) for key in items}
            try:
                since = self._read_round(prefix, since, updates)
            except Error as error:
                if error.code != "too_old":
                    raise
                since = ""
                time.sleep(_RESTART_PAUSE)
                continue
            changed = [item for key, item in updates.items() if item != items.get(key, Item(key, "", 0))]
            changed.sort(key=lambda item: _to_bytes(item.key))
            for item in changed:
                if item.etag:
                    items[item.key] = item
                else:
                    del items[item.key]
            if changed or is_first:
                yield changed
            is_first = False

    def _read_round(self, prefix: str | bytes, since: str, updates: Dict[str, Item]) -> str:
        """Adds pages to updates until they lead to one state, and returns the position of that state."""
        wait = _MAX_WAIT if since else 0
        while True:
            path = "/kv?" + urlencode({"prefix": _to_bytes(prefix), "since": since})
            if wait:
                path += f"&wait={wait}s"
            try:
                page = self._call(path, "since", _Limits(wait=wait))
            except Unavailable as error:
                _outlast(prefix, error)
                continue
            updates.update((item.key, item) for item in map(_to_item, page["items"]))
            since = str(page["since"])
            if not page["more"]:
                return since
            wait = 0

    def _transact(self, writes: Iterable[Mapping[str, Any]], checks: Iterable[Mapping[str, Any]],
                  limits: _Limits, headers: Dict[str, str] | None = None) -> List[Dict[str, int]]:
        body = {"if": [_to_element(c) for c in checks], "then": [_to_element(w) for w in writes]}
        results = self._call("/kv/txn", "results", limits, body, headers)["results"]
        return [{name: int(str(value).strip('"')) for name, value in result.items()} for result in results]

    def _call(self, path: str, field: str, limits: _Limits, body: Any = None, headers: Dict[str, str] | None = None) -> Any:
        """Sends a request, and returns the JSON of its response, which must have a field."""
        text = self._send(path, limits, None if body is None else json.dumps(body).encode(), headers or {})
        fields = _parse(text)
        if field not in fields:
            raise Error(f"the response is not one of dengine, check the url: {text[:100]!r}")
        return fields

    def _send(self, path: str, limits: _Limits, body: bytes | None, headers: Dict[str, str]) -> bytes:
        """Repeats a request at one server after the other, until one decides it."""
        is_write = path == "/kv/txn"
        began = time.time()  # by the wall clock, which goes on while the host sleeps
        headers = {**self._headers, **headers}
        deadline = limits.deadline
        silence = limits.silence
        pause = 0.01
        is_in_doubt = False  # an attempt may have executed the write
        untrusted = 0  # attempts in a row that have met a bad certificate
        while True:
            i = self._current
            server = self._servers[i]
            patience = min(limits.wait + silence, max(limits.deadline - time.monotonic(), 0.001))
            attempt = server.attempt(path, body, headers, min(silence, patience), patience)
            if attempt.status in (200, 304):
                return attempt.body
            is_in_doubt = is_in_doubt or (is_write and attempt.may_have_executed)
            untrusted = untrusted + 1 if isinstance(attempt.failure, ssl.SSLCertVerificationError) else 0
            error = _to_error(server.url, attempt)
            is_retried = attempt.failure is not None or attempt.status in _RETRIED
            if not is_retried or untrusted == len(self._servers):
                holds_for_all_attempts = attempt.status in _STORED or error.code == "bad_request"
                if is_in_doubt and not holds_for_all_attempts:
                    break
                raise error from attempt.failure
            if isinstance(attempt.failure, socket.timeout):
                silence *= 2  # the cluster may only be slow
            if self._current == i:
                self._current = (i + 1) % len(self._servers)
            deadline = min(deadline, time.monotonic() + self._timeout)
            time.sleep(pause)
            pause = min(2 * pause, limits.silence / 10)
            may_be_forgotten = is_write and time.time() - began > _MAX_WRITE_RETRY  # as after a pause of this process
            if time.monotonic() >= deadline or may_be_forgotten:
                break
        doubt = ", and the outcome is unknown" if is_in_doubt else ""
        raise Unavailable(f"no server has decided the request{doubt}: {error}", error.status, error.code) from attempt.failure


class Lock:
    """A lock that this client has taken. A thread renews it after each third of its TTL, until release.

    A process that is paused can go on after it has lost its lock. So pass check to each txn that the
    lock guards, and pass etag, which grows with each holder, to other systems as a fencing token.
    """

    def __init__(self, lease: _Lease):
        self.etag: int = lease.etag
        self.check: Dict[str, Any] = {"key": lease.key, "etag": lease.etag}
        self._lease = lease
        self._loss = ""  # why the lock was lost
        self._thread = threading.Thread(target=self._keep, name="dengine lock", daemon=True)
        self._thread.start()

    def _keep(self) -> None:
        reason = self._lease.keep()
        if reason:
            self._loss = reason

    @property
    def lost(self) -> bool:
        """Whether the key has changed, or was not renewed for 80 % of its TTL. A long job asks now and then."""
        if not self._loss and not self._lease.stopped.is_set() and self._lease.time_until(_LOSE_AT) <= 0:
            self._loss = "the key was not renewed in time"
        return bool(self._loss)

    def release(self) -> None:
        """Ends the renewals and deletes the key. Raises LockLost if the lock was lost before.

        If the cluster is unavailable, this logs a warning, and the key expires. Further calls do nothing,
        and neither does a call in a forked process.
        """
        lease = self._lease
        if not lease.is_kept_here():
            return
        was_lost = self.lost
        lease.stopped.set()
        self._thread.join(_CLEANUP_TIME)
        try:
            # After its TTL, the key may be missing because of an outage that began with this call.
            if not lease.remove() and not was_lost and lease.time_until(1) > 0:
                self._loss = _REPLACED
        except Error as error:
            _log.warning("%r stays until it expires: %s", lease.key, error)
        if self._loss:
            raise LockLost(f"the lock was lost: {lease.key}: {self._loss}")

    def __enter__(self) -> Lock:
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        try:
            self.release()
        except LockLost as error:
            if kind is None:
                raise
            _log.warning("%s", error)  # the block's own exception goes on


class Registration:
    """A key that a thread keeps present, until release."""

    def __init__(self, lease: _Lease):
        self._lease = lease
        self._thread = threading.Thread(target=self._keep, name="dengine registration", daemon=True)
        self._thread.start()

    def _keep(self) -> None:
        lease = self._lease
        if lease.etag:
            lease.keep()
        while not lease.stopped.is_set():
            try:
                lease.put()
                lease.keep()
            except Error as error:
                _log.warning("cannot register %r, trying again: %s", lease.key, error)
                lease.stopped.wait(lease.ttl * _RENEW_AT)

    def release(self) -> None:
        """Ends the renewals and deletes the key. If the cluster is unavailable, the key expires."""
        if not self._lease.is_kept_here():
            return
        self._lease.stopped.set()
        self._thread.join(_CLEANUP_TIME)
        self._lease.abandon()

    def __enter__(self) -> Registration:
        return self

    def __exit__(self, *_: object) -> None:
        self.release()


_REPLACED = "the key has expired, or another client has changed it"


class _Lease:
    """A key with a TTL that this client writes, renews and deletes: a lock or a registration.

    Its writes do no harm if they are repeated. They have no Idempotency-Key, so that they go on when
    the cluster has no room for more of those.
    """

    def __init__(self, client: Client, key: str | bytes, value: str | bytes, ttl: float):
        self.key = _to_text(_to_bytes(key))
        if not 1 <= ttl < math.inf:
            raise ValueError(f"ttl of {self.key!r} is {ttl}: want at least 1 second")
        self.ttl = ttl
        self.etag = 0  # of the last put that was acknowledged
        self.stopped = threading.Event()
        self._pid = os.getpid()
        self._client = client
        self._value = _to_text(_to_bytes(value))
        self._is_in_doubt = False  # a later put may have been executed
        self._renewed = 0.0  # when the last acknowledged put or renewal was first sent

    def is_kept_here(self) -> bool:
        """Reports whether this process renews the key. A forked one that ends must leave it to its parent."""
        return self._pid == os.getpid() and not self.stopped.is_set()

    def time_until(self, part: float) -> float:
        """Returns the time until a part of the TTL has passed."""
        return self._renewed + self.ttl * part - time.monotonic()

    def limits(self, duration: float) -> _Limits:
        """Returns limits with which a server that hangs leaves time for another one."""
        return _Limits(silence=min(self.ttl / 6, duration / 3, _SILENCE), deadline=time.monotonic() + duration)

    def put(self, *checks: Mapping[str, Any], duration: float = math.inf) -> None:
        """Writes the key. It gives up at half of the TTL, to leave time for a renewal."""
        sent = time.monotonic()
        self._is_in_doubt = True
        write = {"put": self.key, "value": self._value, "ttl": self.ttl}
        self.etag = self._client._transact([write], checks, self.limits(min(self.ttl / 2, duration)))[0]["etag"]
        self._is_in_doubt = False
        self._renewed = sent

    def acquire(self, deadline: float) -> None:
        """Writes the key once no other client has it."""
        give_up = math.inf  # puts end sooner than other requests, so they are repeated here
        while True:
            began = time.monotonic()
            try:
                item = self._client.get(self.key)
                if item is None or item.value == self._value:
                    with contextlib.suppress(ConditionFailed):
                        return self._take(item)
                    continue
                give_up = math.inf
                remaining = deadline - time.monotonic()
                if remaining <= 0:
                    raise ConditionFailed(f"another client holds {self.key}: {item.value[:200]!r}", 412, "precondition_failed")
                self._client._wait(self.key, item.etag, min(remaining, _MAX_WAIT))
            except Unavailable as error:
                give_up = min(give_up, began + self._client._timeout)
                if time.monotonic() >= max(deadline, give_up):
                    raise
                _outlast(self.key, error)

    def _take(self, own: Item | None) -> None:
        """Creates the key, or takes over that of a put whose response was lost."""
        if own:
            self.etag = own.etag
            self._renewed = self._touch(self.ttl / 2)
            return
        check = {"key": self.key, "exists": False}
        try:
            self.put(check)
        except Error:
            raise
        except BaseException:  # such as KeyboardInterrupt
            # The put can still be executed. Once a copy of it is decided, abandon finds the key.
            with contextlib.suppress(Error):
                self.put(check, duration=_CLEANUP_TIME)
            raise

    def _touch(self, duration: float) -> float:
        """Restarts the TTL if the key still has this client's ETag, and returns when the TTL began at the earliest."""
        sent = time.monotonic()
        self._client._transact([{"touch": self.key, "ttl": self.ttl}], [{"key": self.key, "etag": self.etag}], self.limits(duration))
        return sent

    def keep(self) -> str:
        """Renews the key until stopped is set, and then returns "". If the key is lost, it returns the reason."""
        pause = self.time_until(_RENEW_AT)
        failure = ""
        while not self.stopped.wait(max(pause, 0)):
            remaining = self.time_until(_LOSE_AT)
            if remaining <= 0:
                return "the key was not renewed in time" + failure
            try:
                sent = self._touch(remaining)
            except ConditionFailed:
                return "" if self.stopped.is_set() else _REPLACED  # release may have deleted the key
            except Error as error:
                failure = f": {error}"
                pause = min(self.ttl / 60, _SILENCE / 10)
                continue
            if self.time_until(_LOSE_AT) > 0:  # a lock that has counted as lost stays lost
                self._renewed = sent
            failure = ""
            pause = self.time_until(_RENEW_AT)
        return ""

    def remove(self) -> bool:
        """Deletes the key if it is this client's, and reports whether it was.

        It reads the key first, because a repeated deletion cannot tell a lost response from a lost key.
        """
        limits = self.limits(_CLEANUP_TIME)
        item = self._client._get(self.key, limits)
        if item is None or item.value != self._value or (item.etag != self.etag and not self._is_in_doubt):
            return False
        with contextlib.suppress(ConditionFailed):
            self._client._transact([{"delete": self.key}], [{"key": self.key, "etag": item.etag}], limits)
        return True

    def abandon(self) -> None:
        """Deletes the key if this client may have written it. After an error, the key expires."""
        if self.etag or self._is_in_doubt:
            with contextlib.suppress(Error):
                self.remove()


class _Limits(NamedTuple):
    wait: float = 0  # how long the server may wait for a change
    silence: float = _SILENCE
    deadline: float = math.inf  # of time.monotonic


class _Attempt(NamedTuple):
    may_have_executed: bool
    failure: Exception | None = None  # why no complete response has arrived
    status: int = 0
    body: bytes = b""


class _Server:
    """One address, with its idle connections."""

    def __init__(self, address: str, certs: str | os.PathLike[str] | None):
        self.url = address.strip().rstrip("/")
        if "://" not in self.url:
            self.url = ("https://" if certs else "http://") + self.url
        parts = urlsplit(self.url)
        if not parts.hostname or parts.scheme not in ("http", "https") or any(c in self.url for c in ",?#@ "):
            raise ValueError(f"url {address!r}: want one HOST:PORT, or one URL with http or https")
        self._host = parts.hostname
        self._port = parts.port or (443 if parts.scheme == "https" else 80)
        self._path = parts.path
        self._tls = ssl.create_default_context() if parts.scheme == "https" else None
        if self._tls and certs:
            with open(os.path.join(certs, "ca.crt"), encoding="ascii") as file:
                self._tls.load_verify_locations(cadata=file.read())
        # Each element has a connection, the process that opened it, and the time of its last use.
        self._idle: collections.deque[tuple[http.client.HTTPConnection, int, float]] = collections.deque()
        weakref.finalize(self, _close_all, self._idle)

    def attempt(self, path: str, body: bytes | None, headers: Dict[str, str], silence: float, patience: float) -> _Attempt:
        """Sends a request once. It waits for silence to connect, and for patience for each part of the response."""
        conn = self._take_connection()
        is_sent = False
        with contextlib.ExitStack() as on_failure:
            on_failure.callback(conn.close)
            try:
                conn.timeout = silence
                if conn.sock is None:
                    conn.connect()
                conn.sock.settimeout(patience)
                is_sent = True
                if body is None:
                    conn.request("GET", self._path + path, None, headers)
                else:
                    conn.request("POST", self._path + path, body, {"Content-Type": "application/json", **headers})
                response = conn.getresponse()
                text = response.read()
            except (OSError, http.client.HTTPException) as error:
                return _Attempt(is_sent, error)
            on_failure.pop_all()
        self._idle.append((conn, os.getpid(), time.monotonic()))
        may_have_executed = response.status >= 500 and response.getheader("Dengine-Outcome") != "not-applied"
        return _Attempt(may_have_executed, None, response.status, text)

    def _take_connection(self) -> http.client.HTTPConnection:
        with contextlib.suppress(IndexError):  # no connection is idle
            while True:
                conn, pid, used = self._idle.pop()
                # After a fork, two processes would read each other's responses.
                if pid == os.getpid() and time.monotonic() - used < _MAX_IDLE:
                    return conn
                conn.close()
        if self._tls:
            return http.client.HTTPSConnection(self._host, self._port, context=self._tls)
        return http.client.HTTPConnection(self._host, self._port)


def _close_all(idle: Iterable[tuple[http.client.HTTPConnection, int, float]]) -> None:
    for conn, _, _ in tuple(idle):
        conn.close()


def _outlast(key: str | bytes, error: Error) -> None:
    _log.warning("dengine is unavailable, trying again for %r: %s", key, error)
    time.sleep(_OUTAGE_PAUSE)


def _to_bytes(text: str | bytes) -> bytes:
    if isinstance(text, str):
        return text.encode(errors="surrogateescape")
    if isinstance(text, bytes):
        return text
    raise TypeError(f"a key or a value is {type(text).__name__}: want str or bytes")


def _to_text(data: bytes) -> str:
    return data.decode(errors="surrogateescape")


def _to_base64(text: str | bytes) -> str:
    return base64.b64encode(_to_bytes(text)).decode()


def _to_element(step: Mapping[str, Any]) -> Dict[str, Any]:
    """Returns a check or a write as POST /kv/txn takes it."""
    if not isinstance(step, Mapping):
        raise TypeError(f"a write or a check is {type(step).__name__}: want txn([write, write], check, check) with dicts")
    element: Dict[str, Any] = {}
    for name, value in step.items():
        if name in _BYTE_FIELDS:
            element[name + "_base64"] = _to_base64(value)
        elif name == "etag" and value == 0:
            element["exists"] = False
        elif name == "etag":
            element[name] = str(value)
        elif name != "ttl":
            element[name] = value
        elif value is not None:
            element[name] = f"{value:.3f}s"
    return element


def _to_item(fields: Mapping[str, Any]) -> Item:
    key, value = (fields.get(name) or _to_text(base64.b64decode(fields.get(name + "_base64", ""))) for name in ("key", "value"))
    return Item(key, value, int(fields.get("etag", "0").strip('"')))


def _parse(text: bytes) -> Dict[str, Any]:
    """Returns a JSON object, or an empty one for another text, such as the error of a proxy."""
    try:
        fields = json.loads(text)
    except ValueError:
        return {}
    return fields if isinstance(fields, dict) else {}


def _to_error(url: str, attempt: _Attempt) -> Error:
    if attempt.failure is not None:
        return Error(f"{url}: {attempt.failure}")
    fields = _parse(attempt.body)
    message = fields.get("message") or f"status {attempt.status}"
    for check in fields.get("failed", [])[:3]:
        message += f" (key {_to_item(check).key[:100]!r})"
    kind = ConditionFailed if attempt.status == 412 else Error
    return kind(f"{url}: {message}", attempt.status, fields.get("error", ""))
