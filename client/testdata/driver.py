"""Runs the commands of the scenarios with the client for Python, as goDriver does with that for Go."""

import concurrent.futures
import datetime
import itertools
import logging
import os
import signal
import socket
import sys
import threading
import time
from urllib.parse import quote_plus, unquote_plus

import dengine

logging.getLogger("dengine").setLevel(logging.ERROR)
url, token, certs, timeout, consistency = sys.argv[1:]
db = dengine.Client(url, token, certs, float(timeout), consistency or "linearizable")
watch = stream = lock = registration = last_error = None


def escape(text):
    return quote_plus(text if isinstance(text, bytes) else text.encode(errors="surrogateescape"), safe="/")


def show(items):
    return " ".join(f"{escape(it.key)}={escape(it.value)}" if it.etag else "-" + escape(it.key) for it in items)


def together(work):
    """Calls work in four threads at once, and returns the results."""
    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        return [future.result() for future in [pool.submit(work) for _ in range(4)]]


def count_under_lock(key):
    for _ in range(5):
        with db.lock(key, ttl=datetime.timedelta(hours=1), wait=None):
            item = db.get(key)
            db.put(key, str(int(item.value) + 1 if item else 1))


def enter_lock():
    try:
        with lock:
            return "entered"
    except RuntimeError:
        return "rejected"


def run(verb, key="", value="", third=""):
    global watch, stream, lock, registration
    if verb == "ping":
        return "ok"
    if verb == "get":
        item = db.get(key)
        return escape(item.value) if item else "absent"
    if verb == "get-many":
        return show(sorted(db.get_many([key, value, third]).values()))
    if verb == "wait":
        item = db.wait(key, int(value))
        return escape(item.value) if item else "absent"
    if verb == "wait-for":
        try:
            return escape(db.wait(key, int(value), float(third)).value)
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
            return " ".join(together(enter_lock))
    if verb == "evaluate":
        try:
            return repr(eval(key))
        except (TypeError, ValueError, TimeoutError) as error:
            return f"{type(error).__name__}: {error}"
    if verb == "list":
        return show(db.list(key))
    if verb == "add":
        return str(db.add(key, int(value), ttl=float(third or 0)))
    if verb == "delete-prefix":
        return str(db.delete_prefix(key))
    if verb == "next":
        items = next(stream, None)
        return "ended" if items is None else show(items)
    if verb == "get-after-fork":  # both processes read at once, and each must get its own key
        db.get(key)
        child = os.fork()
        name = value if child == 0 else key
        is_right = all(db.get(name).key == name for _ in range(20))
        if child == 0:
            os._exit(0 if is_right else 1)
        return "ok" if os.waitpid(child, 0)[1] == 0 and is_right else "crossed"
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
        db.put(key, value, ttl=0)
    elif verb == "put-bytes":
        db.put(key, "x" * int(value))
    elif verb == "wait-together":
        together(lambda: db.wait(key))
    elif verb == "count-together":
        together(lambda: count_under_lock(key))
    elif verb == "end-watch-after":
        threading.Timer(float(key), watch.close).start()
    elif verb == "resolve":  # the name in key has two ports of this machine as its addresses, or its lookup hangs
        look_up = socket.getaddrinfo

        def look_up_name(host, port, *args, flags=0):
            if host != key or flags:
                return look_up(host, port, *args, flags=flags)
            if not value:
                threading.Event().wait()
            return look_up("127.0.0.1", value, *args) + look_up("127.0.0.1", third, *args)

        socket.getaddrinfo = look_up_name
    elif verb == "put-with-pause":  # the host sleeps for 10 minutes during the first attempt
        clock = time.time
        time.time = itertools.count(clock(), 600).__next__
        try:
            db.put(key, value)
        finally:
            time.time = clock
    elif verb == "release-after-fork":
        child = os.fork()
        if child == 0:
            lock.release()
            registration.release()
            os._exit(0 if enter_lock() == "rejected" else 1)
        return "ok" if os.waitpid(child, 0)[1] == 0 else "the child has entered its parent's lock"
    elif verb == "put-if":
        db.put(key, value, etag=int(third))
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
        lock = db.lock(key, ttl=float(value), wait=float(third))
    elif verb == "await-loss":
        while not lock.lost:
            time.sleep(0.02)
    elif verb == "release":
        lock.release()
    elif verb == "register":
        registration = db.register(key, value, ttl=float(third))
    elif verb == "unregister":
        registration.release()
    else:
        raise ValueError(verb)
    return "ok"


def describe(error):
    for kind, reply in [(dengine.LockHeld, "lock held"), (dengine.ConditionFailed, "condition failed"), (dengine.LockLost, "lock lost"),
                        (dengine.OutcomeUnknown, "outcome unknown"), (dengine.Unavailable, "unavailable")]:
        if isinstance(error, kind):
            return reply
    print(error, file=sys.stderr)
    return "refused " + error.code if error.status else "error"


for line in sys.stdin:
    try:
        reply = run(*(unquote_plus(word, errors="surrogateescape") for word in line.split()))
    except dengine.Error as error:
        last_error = error
        reply = describe(error)
    print(reply, flush=True)
