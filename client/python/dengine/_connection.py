"""Sends one attempt of a request to one server. No step of it can block for longer than the caller allows."""

from __future__ import annotations

import collections
import contextlib
import http.client
import io
import math
import os
import queue
import selectors
import socket
import ssl
import sys
import threading
import time
import weakref
from typing import Any, Callable, Mapping, NamedTuple, Sequence, TypeVar, cast
from urllib.parse import urlsplit

from ._stop import Stop

if sys.platform == "linux":
    import fcntl
    import termios

_MAX_IDLE = 30.0  # of a connection
_ADDRESS_DELAY = 0.25  # the head start of one address of a name over the next (RFC 8305, section 5)
_STOP_CHECK = 0.25  # how often a blocked attempt looks at its Stop
_UPLOAD_CHECK = 0.05  # how often it checks on a request that has not been delivered yet

# A write is withdrawn when a quarter of its attempt's time is left, but within these limits.
MIN_WITHDRAW_LEAD = 0.15
_MAX_WITHDRAW_LEAD = 1.0

_T = TypeVar("_T")


class Silent(OSError):
    """An attempt has run out of time."""


class Watchdog:
    """Aborts an attempt at a deadline, after a time without progress, or when its Stop is set.

    Shortly before a write runs out of time, the watchdog withdraws it by closing the sending half of the
    connection. A node or a balancer that is still holding the write then drops it and says so. If the
    client simply disconnected, the outcome would be unknown.
    """

    def __init__(self, silence: float, reused_silence: float, deadline: float, stop: Stop):
        self.silent_since = time.monotonic()  # in the future while a long poll is waiting
        self.is_withdrawn = False
        self._silence = silence
        self._reused_silence = reused_silence
        self._deadline = deadline
        self._stop = stop
        self._pid = os.getpid()
        self._wait = 0.0
        self._queued = 0  # unacknowledged bytes at the last check

    def reuse(self) -> None:
        """Switches to the silence limit for a reused connection."""
        self._silence = self._reused_silence

    def progress(self) -> None:
        if not self.is_withdrawn:  # the response to a withdrawal does not make up for the wait
            self.silent_since = time.monotonic() + self._wait

    def _end(self) -> float:
        return min(self.silent_since + self._silence, self._deadline)

    def next_timeout(self) -> float:
        """Returns how long the next system call may block. Raises Silent or Stopped if the attempt must end."""
        now = time.monotonic()
        until_stop = self._stop.at - now
        self._stop.check()
        if now >= self._end():
            raise Silent("no response in time")
        return min(self._end() - now, until_stop, _STOP_CHECK)

    def run(self, sock: socket.socket, operation: Callable[..., _T], *args: Any, withdraws: bool = False) -> _T:
        """Calls an operation of a socket until it succeeds."""
        limit = _UPLOAD_CHECK
        while True:
            sock.settimeout(min(self.next_timeout(), limit))
            try:
                result = operation(*args)
                self.progress()
                return result
            except socket.timeout:
                pass
            finally:
                if os.getpid() != self._pid:  # under gevent, a call in progress survives a fork
                    raise ConnectionAbortedError("the connection belongs to the parent process")
            # The kernel buffers seconds of an upload on a slow link, so sends alone do not show progress.
            queued = _unacknowledged(sock)
            if self._queued and queued != self._queued:
                self.progress()
            self._queued = queued
            if queued:
                limit = _UPLOAD_CHECK
            elif withdraws:
                limit = self._withdraw_if_due(sock)
            else:
                limit = math.inf

    def await_response(self, sock: socket.socket, buffer: Any, wait: float, withdraws: bool) -> int:
        """Receives the start of a response, for which the server may take wait seconds more than usual."""
        self._wait = wait
        self.progress()
        count = self.run(sock, sock.recv_into, buffer, withdraws=withdraws)
        self._wait = 0
        self.progress()
        return count

    def _withdraw_if_due(self, sock: socket.socket) -> float:
        """Withdraws the write if it is time to, and returns the time until the next check."""
        total = self._end() - self.silent_since
        if self.is_withdrawn or total < 1.5 * MIN_WITHDRAW_LEAD:
            return math.inf
        left = self._end() - min(max(total / 4, MIN_WITHDRAW_LEAD), _MAX_WITHDRAW_LEAD) - time.monotonic()
        if left > 0:
            return left
        self.is_withdrawn = True
        # SSLSocket.shutdown would also turn off TLS.
        with socket.fromfd(sock.fileno(), sock.family, socket.SOCK_STREAM) as plain:
            plain.shutdown(socket.SHUT_WR)
        return math.inf


class Attempt(NamedTuple):
    is_sent: bool  # the request may have left this process
    failure: Exception | None = None  # why no complete response has arrived
    status: int = 0
    headers: http.client.HTTPMessage = http.client.HTTPMessage()
    body: bytes = b""
    is_withdrawn: bool = False  # the response has arrived after a withdrawal

    @property
    def from_dengine(self) -> bool:
        """Whether the response to a write came from a node or balancer rather than from a proxy.

        A proxy that is configured to set Dengine-Outcome is trusted too.
        """
        return "Dengine-Index" in self.headers or "Dengine-Outcome" in self.headers


class Server:
    """One address, with its idle connections."""

    def __init__(self, address: str, certs: str | os.PathLike[str] | None):
        if not isinstance(address, str):
            raise TypeError(f"a url is {type(address).__name__}: want str, such as 'lb1:8080'")
        self.url = address.strip().rstrip("/")
        if "://" not in self.url:
            self.url = ("https://" if certs else "http://") + self.url
        parts = urlsplit(self.url)
        is_plain = self.url.isascii() and self.url.isprintable() and not any(c in self.url for c in ",?#@ ")
        if not parts.hostname or parts.scheme not in ("http", "https") or not is_plain:
            raise ValueError(f"url {address!r}: want a single HOST:PORT or an http or https URL")
        self._host = parts.hostname
        self._port = parts.port or (443 if parts.scheme == "https" else 80)
        self._authority = parts.netloc
        self._path = parts.path
        self._ca = _read_ca(certs) if certs and parts.scheme == "https" else None
        self._tls = _new_context(self._ca) if parts.scheme == "https" else None
        self._idle: collections.deque[_Idle] = collections.deque()
        weakref.finalize(self, _close_all, self._idle)

    def attempt(self, path: str, body: bytes | None, headers: Mapping[str, str], wait: float, watchdog: Watchdog,
                needs_new_connection: bool) -> Attempt:
        """Sends a request once: a GET, or a POST of JSON. The server may take wait seconds more than usual."""
        unsent = memoryview(self._encode(path, body, headers))
        is_sent = False
        with contextlib.ExitStack() as on_failure:
            try:
                sock = None if needs_new_connection else self._take_idle()
                if sock:
                    watchdog.reuse()
                else:
                    sock = self._connect(watchdog)
                on_failure.callback(sock.close)
                is_sent = True
                while unsent:
                    unsent = unsent[watchdog.run(sock, sock.send, unsent):]
                response, text = _Reader(sock, watchdog, wait, "Idempotency-Key" in headers).read_response()
            except (OSError, http.client.HTTPException) as error:
                return Attempt(is_sent, error)
            if not response.will_close and not watchdog.is_withdrawn:
                on_failure.pop_all()
                self._idle.append(_Idle(sock, os.getpid(), socket.socket, time.monotonic()))

        attempt = Attempt(True, None, response.status, response.headers, text, watchdog.is_withdrawn)
        if attempt.is_withdrawn and not attempt.from_dengine:
            # A proxy mistook the half-close for a disconnect, possibly after forwarding the write.
            return Attempt(True, Silent("no response in time"))
        return attempt

    def close_idle(self) -> None:
        _close_all(self._idle)

    def _encode(self, path: str, body: bytes | None, headers: Mapping[str, str]) -> bytes:
        method = "GET" if body is None else "POST"
        lines = [f"{method} {self._path}{path} HTTP/1.1", f"Host: {self._authority}", "Accept-Encoding: identity"]
        lines += [f"{name}: {value}" for name, value in headers.items()]
        if body is not None:
            lines += ["Content-Type: application/json", f"Content-Length: {len(body)}"]
        return "\r\n".join([*lines, "", ""]).encode() + (body or b"")

    def _take_idle(self) -> socket.socket | None:
        while True:
            try:
                sock, pid, kind, since = self._idle.pop()
            except IndexError:
                return None
            # After a fork, two processes would read each other's responses.
            # A socket from before gevent patched its class would block all greenlets.
            is_usable = pid == os.getpid() and kind is socket.socket
            if is_usable and time.monotonic() - since < _MAX_IDLE and _is_open(sock):
                return sock
            sock.close()

    def _connect(self, watchdog: Watchdog) -> socket.socket:
        addresses = _resolve(self._host, self._port, watchdog)
        watchdog.progress()
        sock = _connect_first(addresses, watchdog)
        watchdog.progress()
        try:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if self._tls:
                if not isinstance(self._tls, ssl.SSLContext):  # gevent has patched ssl since
                    self._tls = _new_context(self._ca)
                sock.settimeout(_STOP_CHECK)  # eventlet would otherwise keep the socket non-blocking
                sock = self._tls.wrap_socket(sock, server_hostname=self._host, do_handshake_on_connect=False)
                watchdog.run(sock, sock.do_handshake)
        except BaseException:
            sock.close()
            raise
        return sock


class _Idle(NamedTuple):
    sock: socket.socket
    pid: int  # of the process that has opened it
    kind: type  # what socket.socket was at the time
    since: float


class _Reader(io.RawIOBase):
    """Reads one response under a watchdog. http.client.HTTPResponse takes it in place of a socket."""

    def __init__(self, sock: socket.socket, watchdog: Watchdog, wait: float, withdraws: bool):
        self._sock = sock
        self._watchdog = watchdog
        self._wait = wait
        self._withdraws = withdraws
        self._has_started = False
        self._has_ended = False

    def read_response(self) -> tuple[http.client.HTTPResponse, bytes]:
        """Returns the response and its body."""
        try:
            with http.client.HTTPResponse(cast(socket.socket, self)) as response:
                response.begin()
                if self._has_ended:  # http.client takes the end of the connection for the end of the headers
                    raise ConnectionError("the connection closed in the middle of the response headers")
                return response, response.read()
        except (OSError, http.client.HTTPException) as error:
            if self._watchdog.is_withdrawn:  # a proxy may respond to that by closing the connection
                raise Silent("no response in time") from error
            raise

    def makefile(self, mode: str) -> io.BufferedReader:
        return io.BufferedReader(self)

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        if self._has_started:
            count = self._watchdog.run(self._sock, self._sock.recv_into, buffer)
        else:
            count = self._watchdog.await_response(self._sock, buffer, self._wait, self._withdraws)
        self._has_started = True
        self._has_ended = count == 0
        return count


def _read_ca(certs: str | os.PathLike[str]) -> str:
    if os.path.isfile(certs):
        raise NotADirectoryError(f"certs: {certs} is a file; specify the directory that contains ca.crt")
    with open(os.path.join(certs, "ca.crt"), encoding="ascii") as file:
        return file.read()


def _new_context(ca: str | None) -> ssl.SSLContext:
    context = ssl.create_default_context()
    if ca is not None:
        context.load_verify_locations(cadata=ca)
    return context


def _unacknowledged(sock: socket.socket) -> int:
    """Returns how many of the bytes sent the peer has not acknowledged yet, or 0 if that is unknown."""
    if sys.platform == "linux":
        with contextlib.suppress(OSError):
            return int.from_bytes(fcntl.ioctl(sock.fileno(), termios.TIOCOUTQ, bytes(4)), sys.byteorder)
    return 0


def _close_all(idle: collections.deque[_Idle]) -> None:
    with contextlib.suppress(IndexError):  # other threads take connections meanwhile
        while True:
            idle.pop().sock.close()


def _is_open(sock: socket.socket) -> bool:
    """Reports whether the server has neither closed an idle connection nor written to it."""
    sock.setblocking(False)
    try:
        sock.recv(1)
    except (BlockingIOError, ssl.SSLWantReadError):
        return True
    except OSError:
        pass
    return False


def _resolve(host: str, port: int, watchdog: Watchdog) -> Sequence[Any]:
    """Returns the results of getaddrinfo. That function has no timeout, so a thread calls it for a name."""
    with contextlib.suppress(socket.gaierror):
        return socket.getaddrinfo(host, port, 0, socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST)
    results: queue.Queue[Sequence[Any] | OSError] = queue.Queue()

    def look_up() -> None:
        try:
            results.put(socket.getaddrinfo(host, port, 0, socket.SOCK_STREAM))
        except OSError as error:
            results.put(error)

    try:
        threading.Thread(target=look_up, name="dengine DNS", daemon=True).start()
    except RuntimeError:  # an atexit function cannot start threads
        look_up()
    while True:
        with contextlib.suppress(queue.Empty):
            result = results.get(timeout=watchdog.next_timeout())
            if isinstance(result, OSError):
                raise result
            return result


def _connect_first(addresses: Sequence[Any], watchdog: Watchdog) -> socket.socket:
    """Connects to the address that responds first.

    Each address gets its turn once the previous one has failed, or has had its head start.
    """
    waiting = collections.deque(addresses)
    failure = OSError("the name has no address")
    next_start = 0.0
    with selectors.DefaultSelector() as selector:
        try:
            while waiting or selector.get_map():
                timeout = watchdog.next_timeout()
                try:
                    if waiting and time.monotonic() >= next_start:
                        next_start = time.monotonic() + _ADDRESS_DELAY
                        selector.register(_begin_connection(waiting.popleft()), selectors.EVENT_WRITE)
                    if waiting:
                        timeout = min(timeout, next_start - time.monotonic())
                    for key, _ in selector.select(timeout):
                        selector.unregister(key.fileobj)
                        return _finish_connection(cast(socket.socket, key.fileobj))
                except OSError as error:
                    failure = error
                    next_start = 0
            raise failure
        finally:
            for key in selector.get_map().values():
                cast(socket.socket, key.fileobj).close()


def _begin_connection(address: Any) -> socket.socket:
    family, kind, protocol, _, target = address
    sock = socket.socket(family, kind, protocol)
    try:
        sock.setblocking(False)
        with contextlib.suppress(BlockingIOError):
            sock.connect(target)
    except BaseException:
        sock.close()
        raise
    return sock


def _finish_connection(sock: socket.socket) -> socket.socket:
    number = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
    if number:
        sock.close()
        raise OSError(number, os.strerror(number))
    return sock
