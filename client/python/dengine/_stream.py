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


class StreamEnded(ConnectionError):
    """The server has completed the response, as opposed to cutting it off."""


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
        self._events: collections.deque[Event] = collections.deque()
        self._fields: dict[bytes, bytes] = {}  # of the next event
        self._line: list[bytes] = []  # the parts of its next line
        self._undecoded = b""  # the start of a chunk's header
        self._is_chunked = is_chunked
        self._chunk_left = 0 if is_chunked else sys.maxsize
        self._end: type[ConnectionError] | None = None
        self._decode(start)

    def is_ours(self) -> bool:
        return self._connection.is_ours()

    def next_event(self, block: bool) -> Event | None:
        """Returns the next event, or None if block is false and none has arrived. Raises OSError at the end."""
        while not self._events:
            if self._end:
                raise self._end("the stream ended")
            data = self._receiver.receive(_READ_SIZE, block)
            if data is None:
                return None
            if not data:
                self._end = ConnectionError if self._is_chunked else StreamEnded
            self._decode(self._undecoded + data)
        return self._events.popleft()

    def _decode(self, data: bytes) -> None:
        """Removes the chunks' framing from the received bytes, and queues the events that are now complete."""
        offset = 0
        while offset < len(data) and not self._end:
            if not self._chunk_left:
                header = _CHUNK_HEADER.match(data, offset)
                if not header:
                    self._end = ConnectionError if len(data) - offset > _MAX_CHUNK_HEADER else None
                    break
                offset, self._chunk_left = header.end(), int(header[1], 16)
                self._end = None if self._chunk_left else StreamEnded

            end = min(offset + self._chunk_left, len(data))
            self._add_lines(data, offset, end)
            self._chunk_left -= end - offset
            offset = end
        self._undecoded = data[offset:]

    def _add_lines(self, data: bytes, start: int, end: int) -> None:
        # On large values, find is many times as fast as split, or as a search for two bytes.
        while (newline := data.find(b"\n", start, end)) >= 0:
            line = data[start:newline]
            start = newline + 1
            if self._line:
                line, self._line = b"".join([*self._line, line]), []

            if line:
                name, _, value = line.partition(b": ")
                self._fields[name] = value
            else:
                field, self._fields = self._fields.get, {}
                self._events.append(Event(field(b"id", b"").decode("latin-1"), field(b"event", b"").decode("latin-1"), field(b"data", b"")))

        if start < end:
            self._line.append(data[start:end])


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
