"""Tests for the Python client's watches. TestScenarios runs them as: watch.py URL PREFIX."""

import asyncio
import contextlib
import json
import os
import queue
import socket
import socketserver
import sys
import threading
import time
import unittest
import warnings
from concurrent.futures import Future
from typing import Any
from unittest import mock
from urllib.parse import parse_qsl, urlsplit

import dengine
import dengine.aio

URL, PREFIX = sys.argv[1:]
TIMEOUT = 30

STREAM_HEAD = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n"


def page(since: str, more: bool = False, reset: bool = False, **values: int) -> dict[str, Any]:
    """Returns a page in which each key's value is also its ETag. 0 deletes the key."""
    items = [{"key": key, "value": str(n), "etag": f'"{n}"'} if n else {"key": key} for key, n in values.items()]
    return {"items": items, "since": since, "more": more, **({"reset": True} if reset else {})}


def event(fields: dict[str, Any]) -> bytes:
    return f"id: {fields['since']}\ndata: {json.dumps(fields)}\n\n".encode()


def heartbeat(since: str, seconds: float) -> bytes:
    return f'id: {since}\nevent: heartbeat\ndata: {{"confirmed_ms":{int(seconds * 1000)}}}\n\n'.encode()


def chunk(data: bytes) -> bytes:
    return b"%x\r\n%s\r\n" % (len(data), data)


def numbers(items: dict[str, dengine.Item]) -> dict[str, int]:
    return {key: int(item.text) for key, item in items.items()}


class Request:
    """A request that waits for the test to answer it."""

    def __init__(self, sock: socket.socket, head: bytes):
        self.sock = sock
        self.query = dict(parse_qsl(urlsplit(head.split()[1].decode()).query))
        self.kind = "stream" if b"Accept: text/event-stream" in head else "poll"
        self.hung_up = threading.Event()

    def answer(self, fields: dict[str, Any]) -> None:
        body = json.dumps(fields).encode()
        self.sock.sendall(b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))

    def start(self, *events: bytes) -> None:
        self.sock.sendall(STREAM_HEAD + b"".join(map(chunk, events)))

    def send(self, *events: bytes) -> None:
        self.sock.sendall(b"".join(map(chunk, events)))


class ScriptedServer(socketserver.ThreadingTCPServer):
    daemon_threads = True

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.url = f"127.0.0.1:{self.server_address[1]}"
        self.requests: queue.Queue[Request] = queue.Queue()
        threading.Thread(target=self.serve_forever, args=[0.01], daemon=True).start()

    def finish_request(self, sock: Any, _: Any) -> None:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        request = None
        with contextlib.suppress(ConnectionError):
            while head := sock.recv(4096):
                request = Request(sock, head)
                self.requests.put(request)
        if request:
            request.hung_up.set()


class Case(unittest.TestCase):
    def setUp(self) -> None:
        # Only the tests decide whether a caller is slow, however busy the machine is.
        self.enterContext(mock.patch("dengine._watch._QUICK_TURN", 1000))
        self.enterContext(mock.patch("dengine._feed._MAX_UNREAD_TIME", 2000))
        self.enterContext(mock.patch("dengine._feed._MAX_SKIPPING", 1000))
        self.enterContext(mock.patch("dengine._feed._MIN_FIRST_EVENT_LIMIT", 5))

    def until(self, what: str, condition: Any) -> None:
        deadline = time.perf_counter() + TIMEOUT
        while not condition():
            self.assertLess(time.perf_counter(), deadline, f"timed out waiting for {what}")
            time.sleep(0.005)


class ProtocolTest(Case):
    """Answers a watch's requests by hand. Time stands still unless a test advances it."""

    def setUp(self) -> None:
        super().setUp()
        self.now = 5000.0
        self.enterContext(mock.patch("time.monotonic", lambda: self.now))
        self.enterContext(mock.patch("time.clock_gettime", lambda _: self.now))
        self.enterContext(mock.patch("time.time", lambda: self.now))
        self.enterContext(mock.patch("dengine._cluster.Cluster.last_write", 0.0))  # other tests set it by the real clock

        self.server, self.spare = self.start_server(), self.start_server()
        self.watch = self.enterContext(dengine.Client([self.server.url, self.spare.url]).watch(""))

    def start_server(self) -> ScriptedServer:
        server = self.enterContext(ScriptedServer())
        self.addCleanup(server.shutdown)
        return server

    def start_next(self) -> Future[dict[str, int]]:
        future: Future[dict[str, int]] = Future()
        threading.Thread(target=lambda: future.set_result(numbers(next(self.watch, {}))), daemon=True).start()
        return future

    def expect(self, kind: str, since: str, server: ScriptedServer | None = None) -> Request:
        request = (server or self.server).requests.get(timeout=TIMEOUT)
        self.assertEqual((request.kind, request.query.get("since", "")), (kind, since))
        return request

    def request_stream(self) -> tuple[Request, Future[dict[str, int]]]:
        """Gives the watch the state a=1, and returns the request that follows and the next state."""
        state = self.start_next()
        self.expect("poll", "").answer(page("p1", a=1))
        self.assertEqual(state.result(TIMEOUT), {"a": 1})
        state = self.start_next()
        return self.expect("stream", "p1"), state

    def open_stream(self) -> Request:
        """Brings the watch to the state a=2 at the position p2, and returns its stream."""
        stream, state = self.request_stream()
        stream.start(event(page("p2", a=2)))
        self.assertEqual(state.result(TIMEOUT), {"a": 2})
        return stream

    def test_events_may_be_split_anywhere(self) -> None:
        stream = self.open_stream()
        state = self.start_next()
        text = b": comment\n\nid: x\nevent: new\ndata: {}\n\n" + event(page("p3", b=3))
        for byte in chunk(text[:-1]) + chunk(text[-1:])[:-2]:
            stream.sock.sendall(bytes([byte]))
            time.sleep(0.0005)
        self.assertEqual(state.result(TIMEOUT), {"a": 2, "b": 3})

    def test_stream_need_not_be_chunked(self) -> None:
        stream, state = self.request_stream()
        stream.sock.sendall(b"HTTP/1.0 200 OK\r\nContent-Type: text/event-stream; charset=utf-8\r\n\r\n" + event(page("p2", a=2)))
        self.assertEqual(state.result(TIMEOUT), {"a": 2})

    def test_queued_states_are_skipped(self) -> None:
        self.open_stream().send(*(event(page(f"p{n}", a=n)) for n in range(3, 100)))
        self.assertEqual(self.start_next().result(TIMEOUT), {"a": 99})

    def test_reset_discards_copy_and_unfinished_round(self) -> None:
        stream = self.open_stream()
        state = self.start_next()
        stream.send(event(page("p3", more=True, b=3)), event(page("p4", more=True, reset=True, c=4)), event(page("p5", e=5))[:-1], b"")
        self.expect("poll", "p4").answer(page("p6", d=6))
        self.assertEqual(state.result(TIMEOUT), {"c": 4, "d": 6})

    def test_slow_caller_gets_state_from_new_request(self) -> None:
        stream = self.open_stream()
        stream.send(event(page("p3", a=3)))
        self.now += 0.001
        with mock.patch("dengine._watch._QUICK_TURN", 0.0005):
            state = self.start_next()
            self.expect("poll", "p2").answer(page("p4", a=4))
        self.assertEqual(state.result(TIMEOUT), {"a": 4})
        self.assertTrue(stream.hung_up.wait(TIMEOUT))

    def test_write_through_any_client_leads_to_new_request(self) -> None:
        self.open_stream().send(event(page("p3", a=3)))
        self.now += 0.001
        dengine.Client(URL).put(PREFIX + "written", "")
        self.start_next()
        self.expect("poll", "p2")

    def test_forked_process_leaves_stream_to_its_parent(self) -> None:
        stream = self.open_stream()
        stream.send(event(page("p3", b=3)))
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # about forking while threads are running
            child = os.fork()
        if child == 0:
            try:
                next(self.watch)
            finally:
                os._exit(0)

        self.expect("poll", "p2").answer(page("p3", b=3))
        os.waitpid(child, 0)
        self.assertEqual(self.start_next().result(TIMEOUT), {"a": 2, "b": 3})

    def test_discarded_round_is_read_again(self) -> None:
        stream = self.open_stream()
        stream.send(event(page("p3", b=3)))

        async def cancel_after_read() -> None:
            task = asyncio.create_task(anext(dengine.aio.Watch(self.watch)))
            await asyncio.sleep(0)
            self.until("the read", lambda: self.watch._feed._last_heard == self.now)
            task.cancel()
            await asyncio.wait([task])

        self.now += 0.001
        asyncio.run(cancel_after_read())
        state = self.start_next()
        request = self.expect("poll", "p2")
        self.assertNotIn("wait", request.query)
        request.answer(page("p3", b=3))
        self.assertEqual(state.result(TIMEOUT), {"a": 2, "b": 3})

    def test_close_ends_idle_stream(self) -> None:
        stream = self.open_stream()
        self.watch.close()
        self.assertTrue(stream.hung_up.wait(TIMEOUT))

    def test_old_node_is_polled_and_asked_again_later(self) -> None:
        request, state = self.request_stream()
        self.assertIn("wait", request.query)
        request.answer(page("p2", a=2))
        self.assertEqual(state.result(TIMEOUT), {"a": 2})

        self.now += 1.5
        self.start_next()
        poll = self.expect("poll", "p2")
        self.now += 3
        poll.answer(page("p3"))
        self.expect("stream", "p3")

    def test_buffered_stream_is_replaced_by_polls_to_same_server(self) -> None:
        stream, state = self.request_stream()
        self.now += 5.5
        self.expect("poll", "p1").answer(page("p2", a=2))
        self.assertEqual(state.result(TIMEOUT), {"a": 2})
        self.assertTrue(stream.hung_up.wait(TIMEOUT))

    def test_silent_stream_leads_to_next_server(self) -> None:
        self.open_stream()
        self.now += 6.5
        self.start_next()
        self.assertNotIn("wait", self.expect("poll", "p2", self.spare).query)

    def test_stream_that_is_cut_off_leads_to_next_server(self) -> None:
        self.open_stream().sock.shutdown(socket.SHUT_WR)
        self.start_next()
        self.expect("poll", "p2", self.spare)

    def test_slow_loop_polls_until_it_has_been_quick_for_a_while(self) -> None:
        self.open_stream()
        self.now += 1500
        state = self.start_next()
        self.expect("poll", "p2").answer(page("p2"))  # a pause between two bursts
        for n in range(2, 10):
            self.expect("poll", f"p{n}").answer(page(f"p{n + 1}", a=n + 1))
            state.result(TIMEOUT)
            state = self.start_next()
        self.expect("stream", "p10")

    def test_poll_confirms_the_time_at_which_it_was_sent(self) -> None:
        self.assertEqual(self.watch.confirmed, 0)
        state = self.start_next()
        request, sent = self.expect("poll", ""), self.now
        self.now += 2
        request.answer(page("p1"))
        state.result(TIMEOUT)
        self.assertEqual(self.watch.confirmed, sent)

        with mock.patch("time.time", lambda: self.now - 100):  # somebody sets the clock
            self.assertEqual(self.watch.confirmed, sent - 100)

    def test_only_heartbeats_between_rounds_confirm_a_stream(self) -> None:
        stream, sent = self.open_stream(), self.now
        self.now += 4
        stream.send(event(page("p3", more=True, b=3)), heartbeat("wrong", 3), event(page("p4")))
        self.start_next().result(TIMEOUT)
        self.assertEqual(self.watch.confirmed, sent)

        self.start_next()
        stream.send(heartbeat("p5", 3))
        self.until("the heartbeat", lambda: self.watch.confirmed > sent)
        self.assertAlmostEqual(self.watch.confirmed, sent + 3, delta=0.01)

        stream.send(b"")
        self.expect("poll", "p5")

    def test_heartbeat_from_the_future_is_discarded(self) -> None:
        stream, sent = self.open_stream(), self.now
        self.start_next()
        stream.send(heartbeat("p3", 25))
        self.expect("poll", "p2")
        self.assertEqual(self.watch.confirmed, sent)

    def test_lagging_stream_is_left(self) -> None:
        stream = self.open_stream()
        self.now += 5
        stream.send(event(page("p3", a=3)))
        self.start_next().result(TIMEOUT)

        self.now += 5
        stream.send(heartbeat("p4", 1))
        self.start_next()
        self.expect("poll", "p3")

    def test_round_that_never_ends_is_logged_and_streamed(self) -> None:
        state = self.start_next()
        self.expect("poll", "").answer(page("p1", more=True, a=1))
        poll = self.expect("poll", "p1")
        self.now += 2
        poll.answer(page("p2", more=True, a=2))

        stream = self.expect("stream", "p2")
        self.now += 10
        with self.assertLogs("dengine", "WARNING") as logs:
            stream.start(event(page("p3", more=True, a=3)), event(page("p4")))
            self.assertEqual(state.result(TIMEOUT), {"a": 3})
        self.assertIn("has not caught up for 12 s", logs.output[0])


class ClusterTest(Case):
    def setUp(self) -> None:
        super().setUp()
        self.db = dengine.Client(URL, timeout=TIMEOUT)
        self.prefix = f"{PREFIX}{self._testMethodName}/"

    def test_changes_arrive_on_one_stream(self) -> None:
        seen: dict[str, bytes] = {}
        watch = self.enterContext(self.db.changes(self.prefix))
        self.enterContext(mock.patch("dengine._watch.Cluster", last_write=0))  # as if another process wrote
        next(watch)

        def follow() -> None:
            for changed in watch:
                seen.update((item.key, item.value) for item in changed)

        thread = threading.Thread(target=follow)
        with mock.patch.object(self.db._cluster, "send", wraps=self.db._cluster.send) as polls:
            thread.start()
            for value in b"text", b"\xff\n\n", b"x" * 300_000, b"":
                dengine.Client(URL).put(self.prefix + "\udcff", value)
                self.until("the change", lambda value=value: seen.get(self.prefix + "\udcff") == value)

            written = time.time()
            self.until("a heartbeat", lambda: watch.confirmed > written)
        watch.close()
        thread.join()
        polls.assert_not_called()

    def test_loop_sees_its_own_writes(self) -> None:
        done, rounds = [], 0
        for jobs in self.db.watch(self.prefix):
            if not jobs and (rounds := rounds + 1) > 10:
                break
            if not jobs:
                self.db.txn([{"put": f"{self.prefix}{rounds}{name}", "value": ""} for name in "ab"])
            for job in jobs:
                done.append(job)
                self.db.delete(job)
        self.assertEqual(len(done), 20)


unittest.main(argv=sys.argv[:1], warnings="error")
