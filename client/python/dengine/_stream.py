"""Reads a response with server-sent events."""

from __future__ import annotations

import collections
import http.client
import io
import os
import re
import select
import socket
import ssl
import sys
import weakref
from typing import Any, Mapping, NamedTuple, cast

from ._connection import Attempt, Connection, Server, Watchdog
from ._stop import uptime

_EVENT_STREAM = "text/event-stream"
_READ_SIZE = 64 << 10
_CHUNK_HEADER = re.compile(rb"(?:\r\n)?([0-9A-Fa-f]+)[^\r\n]*\r\n")  # includes the end of the previous chunk
_MAX_CHUNK_HEADER = 1024


class Event(NamedTuple):
    id: str
    name: str
    data: bytes


def request_stream(server: Server, path: str, headers: Mapping[str, str], watchdog: Watchdog) -> tuple[Attempt, Stream | None]:
    """Sends a GET once. If the response is not a stream, the attempt has its body."""
    start = uptime()
    connection = stream = None
    try:
        connection = server.send_get(path, {**headers, "Accept": f"{_EVENT_STREAM}, application/json;q=0.9"}, watchdog)
        receiver = _Receiver(connection.sock, watchdog)
        with http.client.HTTPResponse(cast(socket.socket, receiver)) as response:
            response.begin()
            attempt = Attempt(True, None, response.status, response.headers, started=start)
            if response.status != 200 or response.headers.get_content_type() != _EVENT_STREAM:
                return attempt._replace(body=response.read()), None

            stream = Stream(server, connection, receiver, bool(response.chunked), response.fp.read1())
            return attempt, stream
    except (OSError, http.client.HTTPException) as error:
        return Attempt(True, error), None
    finally:
        if connection and not stream:
            connection.close()


class Stream:
    """The body of a response. Its connection is closed when the last reference to the stream is dropped.

    It decodes the chunks itself, because http.client cannot read only what has already arrived.
    """

    def __init__(self, server: Server, connection: Connection, receiver: _Receiver, is_chunked: bool, start: bytes):
        self.server = server
        self.close = weakref.finalize(self, connection.close)
        self._connection = connection
        self._receiver = receiver
        self._events: collections.deque[bytes] = collections.deque()
        self._unfinished = bytearray()  # the start of the next event
        self._undecoded = start
        self._chunk_left = 0 if is_chunked else sys.maxsize
        self._ended = False
        self._decode()

    def is_ours(self) -> bool:
        return self._connection.is_ours()

    def next_event(self, block: bool) -> Event | None:
        """Returns the next event, or None if block is false and none has arrived. Raises OSError at the end."""
        while not self._events:
            if self._ended:
                raise ConnectionError("the stream ended")
            data = self._receiver.receive(_READ_SIZE, block)
            if data is None:
                return None
            self._ended = not data
            self._undecoded += data
            self._decode()

        fields = {}
        for line in self._events.popleft().split(b"\n"):
            name, _, value = line.partition(b": ")
            fields[name] = value
        return Event(fields.get(b"id", b"").decode("latin-1"), fields.get(b"event", b"").decode("latin-1"), fields.get(b"data", b""))

    def _decode(self) -> None:
        """Removes the chunks' framing from the received bytes, and queues the events that are now complete."""
        data, offset, searched = self._undecoded, 0, len(self._unfinished)
        while offset < len(data) and not self._ended:
            if not self._chunk_left:
                header = _CHUNK_HEADER.match(data, offset)
                if not header:
                    self._ended = len(data) - offset > _MAX_CHUNK_HEADER
                    break
                offset, self._chunk_left = header.end(), int(header[1], 16)
                self._ended = not self._chunk_left

            part = data[offset:offset + self._chunk_left]
            self._unfinished += part
            self._chunk_left -= len(part)
            offset += len(part)
        self._undecoded = data[offset:]

        end = self._unfinished.rfind(b"\n\n", max(searched - 1, 0))
        if end >= 0:
            self._events.extend(self._unfinished.take_bytes(end + 2).split(b"\n\n")[:-1])


class _Receiver(io.RawIOBase):
    """Reads a socket under a watchdog. It also serves as a socket stand-in for http.client.HTTPResponse.

    Under gevent, a blocked read survives a fork, and the child would take events that the parent then never
    sees. Waiting and receiving are therefore separate steps, with a check of the PID in between.
    """

    def __init__(self, sock: socket.socket, watchdog: Watchdog):
        self._sock = sock
        self._watchdog = watchdog
        self._pid = os.getpid()
        sock.setblocking(False)

    def receive(self, size: int, block: bool) -> bytes | None:
        """Returns up to size bytes, b"" at the end, or None if block is false and nothing has arrived."""
        while True:
            is_buffered = isinstance(self._sock, ssl.SSLSocket) and self._sock.pending()
            if block and not is_buffered and not _wait_readable(self._sock, self._watchdog.next_timeout()):
                continue
            if os.getpid() != self._pid:
                raise ConnectionAbortedError("the connection belongs to the parent process")

            try:
                data = self._sock.recv(size)
            except BlockingIOError, ssl.SSLWantReadError:
                if not block:
                    return None
            else:
                self._watchdog.progress()
                return data

    def makefile(self, mode: str) -> io.BufferedReader:
        return io.BufferedReader(self)

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        data = self.receive(len(buffer), block=True) or b""
        buffer[:len(data)] = data
        return len(data)


def _wait_readable(sock: socket.socket, timeout: float) -> bool:
    if not hasattr(select, "poll"):  # on Windows and under eventlet; elsewhere, select fails for high descriptors
        return bool(select.select([sock], [], [], max(timeout, 0))[0])

    poll = select.poll()
    poll.register(sock, select.POLLIN)
    return bool(poll.poll(max(timeout, 0) * 1000))
