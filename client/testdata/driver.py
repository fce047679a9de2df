"""Runs scenario commands against the Python client. goDriver in driver_test.go is its Go counterpart."""

import asyncio
import concurrent.futures
import contextlib
import datetime
import gc
import itertools
import logging
import os
import signal
import socket
import sys
import threading
import time
import warnings
from typing import Any, cast
from urllib.parse import parse_qsl, quote_plus, unquote_plus

import dengine
import dengine.aio

# Warnings are errors here, but some scenarios deliberately fork while the client's threads are running.
warnings.filterwarnings("ignore", "This process .* is multi-threaded", DeprecationWarning)

logging.getLogger("dengine").setLevel(logging.ERROR)
url, token, certs, timeout, consistency = sys.argv[1:]
db = dengine.Client(url, token, certs, float(timeout), cast(Any, consistency or "linearizable"))

# State carried over from earlier commands.
watch = stream = lock = registration = last_error = None


def escape(text):
    return quote_plus(text if isinstance(text, bytes) else text.encode(errors="surrogateescape"), safe="/")


def format_items(items):
    return " ".join(f"{escape(it.key)}={escape(it.value)}" if it.etag else "-" + escape(it.key) for it in items)


def format_holder(item: dengine.Item | None) -> str:
    return f"{escape(item.value)} {item.etag}" if item else "absent"


def parse_range(bounds: str, options: str = "") -> dict[str, Any]:
    """Converts a range's bounds, given as a query string, and a list of its options to keyword arguments."""
    return {**dict(parse_qsl(bounds, errors="surrogateescape")), **{name: True for name in options.split(",") if name}}


async def list_with_asyncio(**arguments: Any) -> list[dengine.Item]:
    return [item async for item in dengine.aio.Client(url).list(**arguments)]


def concurrently(fn):
    """Runs fn in four threads and returns the results."""
    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        return [future.result() for future in [pool.submit(fn) for _ in range(4)]]


def count_under_lock(key):
    for _ in range(5):
        with db.lock(key, ttl=datetime.timedelta(hours=1), wait=None):
            item = db.get(key)
            db.put(key, str(int(item.value) + 1 if item else 1))


def relock_until(key, wait):
    while True:
        with contextlib.suppress(dengine.LockHeld), db.lock(key, ttl=3600, wait=wait):
            time.sleep(0.15)  # relockHoldTime
            if db.get(key):
                return


def enter_lock():
    try:
        with lock:
            return "entered"
    except RuntimeError:
        return "rejected"


def daemonise(key, then):
    """Replaces a used client's descriptors with the application's own, and checks that those stay open."""
    if child := os.fork():
        return "ok" if os.waitpid(child, 0)[1] == 0 else "the client interfered with the application's descriptors"

    status = 1
    try:
        client = dengine.Client(url)
        client.get(key)
        os.closerange(3, 64)
        pairs = [socket.socketpair() for _ in range(8)]
        if then == "use":
            client.get(key)
        del client
        gc.collect()

        for pair in pairs:
            for sender, receiver in pair, pair[::-1]:
                sender.send(b"x")
                assert receiver.recv(2) == b"x" and os.get_blocking(receiver.fileno())
        status = 0
    finally:
        os._exit(status)


def run(verb, key="", value="", extra=""):
    global watch, stream, lock, registration

    if verb == "ping":
        return "ok"
    if verb == "get":
        item = db.get(key)
        return escape(item.value) if item else "absent"
    if verb == "get-many":
        return format_items(sorted(db.get_many([key, value, extra]).values()))
    if verb == "wait":
        item = db.wait(key, int(value))
        return escape(item.value) if item else "absent"
    if verb == "wait-for":
        try:
            return escape(db.wait(key, int(value), float(extra)).value)
        except TimeoutError:
            return "error"

    if verb == "last-error":
        return str(last_error)
    if verb == "failed-checks":
        return " ".join(f"{check.key}={check.etag}" for check in last_error.failed)

    if verb == "enter":
        return enter_lock()
    if verb == "enter-in-threads":
        with lock:
            return " ".join(concurrently(enter_lock))
    if verb == "evaluate":
        try:
            return repr(eval(key))
        except (TypeError, ValueError, TimeoutError) as error:
            return f"{type(error).__name__}: {error}"

    if verb == "list":
        return format_items(db.list(key))
    if verb == "scan":
        return format_items(db.list(**parse_range(key, value)))
    if verb == "aio-scan":
        return format_items(asyncio.run(list_with_asyncio(**parse_range(key, value))))
    if verb == "count":
        return str(db.count(**parse_range(key)))
    if verb == "aio-count":
        return str(asyncio.run(dengine.aio.Client(url).count(**parse_range(key))))
    if verb == "count-zeros":
        return f"{db.get(key).value.count(0)} {next(db.list(key)).value.count(0)}"
    if verb == "add":
        return str(db.add(key, int(value), ttl=float(extra or 0) or None))
    if verb == "delete-prefix":
        try:
            return str(db.delete_prefix(key))
        except ValueError:
            return "error"
    if verb == "delete-all":
        return str(db.delete_all())
    if verb == "next":
        items = next(stream, None)
        return "ended" if items is None else format_items(items)
    if verb == "holder":
        return format_holder(db.holder(key))
    if verb == "next-holder":
        return format_holder(next(watch))

    if verb == "get-after-fork":  # parent and child read concurrently and must not get each other's responses
        db.get(key)
        child = os.fork()
        name = value if child == 0 else key
        ok = all(db.get(name).key == name for _ in range(20))
        if child == 0:
            os._exit(0 if ok else 1)
        return "ok" if os.waitpid(child, 0)[1] == 0 and ok else "parent and child received each other's responses"

    if verb == "daemonise":
        return daemonise(key, value)

    if verb == "add-after-fork":  # both processes send the same writes
        child = os.fork()
        try:
            for _ in range(int(value)):
                db.add(key, 1)
        finally:
            if child == 0:
                os._exit(0)
        os.waitpid(child, 0)
        return "ok"

    if verb == "lock-and-interrupt":
        signal.signal(signal.SIGALRM, signal.default_int_handler)
        try:
            signal.alarm(1)
            db.lock(key, ttl=3600)
        except KeyboardInterrupt:
            return "interrupted"
    elif verb == "put":
        db.put(key, value)
    elif verb == "put-in-background":
        concurrent.futures.ThreadPoolExecutor(1).submit(db.put, key, value)
    elif verb == "put-bytes":
        db.put(key, "x" * int(value))
    elif verb == "wait-together":
        concurrently(lambda: db.wait(key))
    elif verb == "count-together":
        concurrently(lambda: count_under_lock(key))
    elif verb == "relock-until":
        relock_until(key, float(value))
    elif verb == "end-watch-after":
        threading.Timer(float(key), watch.close).start()

    elif verb == "resolve":  # make the host name in key resolve to two local ports, or hang if none are given
        real_getaddrinfo = socket.getaddrinfo

        def fake_getaddrinfo(host, port, *args, flags=0):
            if host != key or flags:
                return real_getaddrinfo(host, port, *args, flags=flags)
            if not value:
                threading.Event().wait()
            return real_getaddrinfo("127.0.0.1", value, *args) + real_getaddrinfo("127.0.0.1", extra, *args)

        socket.getaddrinfo = fake_getaddrinfo

    elif verb == "put-with-pause":  # simulate a 10-minute suspend during the first attempt
        clock = time.time
        time.time = itertools.count(clock(), 600).__next__
        try:
            db.put(key, value)
        finally:
            time.time = clock
    elif verb == "is-lost-after-suspend":  # time.monotonic doesn't advance during a suspend
        clock = time.clock_gettime
        time.clock_gettime = lambda name: clock(name) + float(key)
        return str(lock.lost)
    elif verb == "release-after-fork":
        child = os.fork()
        if child == 0:
            lock.release()
            registration.release()
            os._exit(0 if enter_lock() == "rejected" else 1)
        return "ok" if os.waitpid(child, 0)[1] == 0 else "the child entered its parent's lock"

    elif verb == "put-if":
        db.put(key, value, etag=int(extra))
    elif verb == "put-locked":
        db.txn([{"put": key, "value": value}], lock.check)
    elif verb == "delete":
        db.delete(key)
    elif verb == "delete-if":
        db.delete(key, etag=int(value))

    elif verb == "watch":
        watch = db.watch(key)
        stream = (sorted(items.values()) for items in watch)
    elif verb == "changes":
        watch = stream = db.changes(key)

    elif verb == "lock":
        lock = db.lock(key, ttl=float(value), wait=float(extra))
    elif verb == "lock-with":
        try:
            lock = db.lock(key, ttl=3600, wait=float(extra), value=value)
        except ValueError:
            return "error"
    elif verb == "watch-holder":
        watch = db.watch_holder(key)
    elif verb == "await-loss":
        while not lock.lost:
            time.sleep(0.02)
    elif verb == "release":
        lock.release()
    elif verb == "register":
        registration = db.register(key, value, ttl=float(extra))
    elif verb == "set-registered":
        try:
            registration.set(key * int(value or 1))
        except RuntimeError:
            return "error"
    elif verb == "unregister":
        registration.release()
    else:
        raise ValueError(verb)
    return "ok"


def describe_error(error):
    for kind, reply in [
        (dengine.LockHeld, "lock held"),
        (dengine.ConditionFailed, "condition failed"),
        (dengine.LockLost, "lock lost"),
        (dengine.OutcomeUnknown, "outcome unknown"),
        (dengine.Unavailable, "unavailable"),
    ]:
        if isinstance(error, kind):
            return reply

    print(error, file=sys.stderr)
    return "rejected " + error.code if error.status else "error"


for line in sys.stdin:
    try:
        reply = run(*(unquote_plus(word, errors="surrogateescape") for word in line.split()))
    except dengine.Error as error:
        last_error = error
        reply = describe_error(error)
    print(reply, flush=True)
