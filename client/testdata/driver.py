"""Runs the commands of the scenarios with the client for Python, as goDriver does with that for Go."""

import itertools
import logging
import os
import signal
import sys
import time
from urllib.parse import quote_plus, unquote_plus

import dengine

logging.getLogger("dengine").setLevel(logging.ERROR)
url, token, certs, timeout = sys.argv[1:]
db = dengine.Client(url, token, certs, float(timeout))
stream = lock = registration = None


def escape(text):
    return quote_plus(text, safe="/", errors="surrogateescape")


def show(items):
    return " ".join(f"{escape(it.key)}={escape(it.value)}" if it.etag else "-" + escape(it.key) for it in items)


def run(verb, key="", value="", third=""):
    global stream, lock, registration
    if verb == "get":
        item = db.get(key)
        return escape(item.value) if item else "absent"
    if verb == "list":
        return show(db.list(key))
    if verb == "add":
        return str(db.txn([{"add": key, "by": int(value)}])[0]["value"])
    if verb == "delete-prefix":
        return str(db.txn([{"delete_prefix": key}])[0]["deleted"])
    if verb == "next":
        return show(next(stream))
    if verb == "get-after-fork":  # both processes read at once, and each must get its own key
        db.get(key)
        child = os.fork()
        name = value if child == 0 else key
        is_right = all(db.get(name).key == name for _ in range(20))
        if child == 0:
            os._exit(0 if is_right else 1)
        return "ok" if os.waitpid(child, 0)[1] == 0 and is_right else "crossed"
    if verb == "lock-and-interrupt":
        signal.signal(signal.SIGALRM, signal.default_int_handler)
        try:
            signal.alarm(1)
            db.lock(key, ttl=3600)
        except KeyboardInterrupt:
            return "interrupted"
    elif verb == "put":
        db.put(key, value)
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
            with lock, registration:
                pass
            os._exit(0)
        os.waitpid(child, 0)
    elif verb == "put-if":
        db.put(key, value, etag=int(third))
    elif verb == "put-locked":
        db.txn([{"put": key, "value": value}], lock.check)
    elif verb == "delete":
        db.delete(key)
    elif verb == "delete-if":
        db.delete(key, etag=int(value))
    elif verb == "watch":
        stream = (sorted(items.values()) for items in db.watch(key))
    elif verb == "changes":
        stream = db.changes(key)
    elif verb == "lock":
        lock = db.lock(key, ttl=float(value), wait=float(third))
    elif verb == "await-loss":
        while not lock.lost:
            time.sleep(0.02)
    elif verb == "release":
        with lock:
            pass
    elif verb == "register":
        registration = db.register(key, value, ttl=float(third))
    elif verb == "unregister":
        registration.release()
    else:
        raise ValueError(verb)
    return "ok"


for line in sys.stdin:
    try:
        reply = run(*(unquote_plus(word, errors="surrogateescape") for word in line.split()))
    except dengine.ConditionFailed:
        reply = "condition failed"
    except dengine.Unavailable:
        reply = "unavailable"
    except dengine.LockLost:
        reply = "lock lost"
    except dengine.Error as error:
        print(error, file=sys.stderr)
        reply = "refused " + error.code if error.status else "error"
    print(reply, flush=True)
