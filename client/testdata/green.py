"""Uses the client under gevent or eventlet, for greenThreads in scenarios_test.go."""

import sys

library, url, prefix = sys.argv[1:]
if library == "eventlet":
    import eventlet
    eventlet.monkey_patch()

import dengine

db = dengine.Client(url)
db.get(prefix)  # leaves an idle connection
if library == "gevent":  # after the client was created, as with gunicorn --preload
    from gevent import monkey
    monkey.patch_all()

import os
import signal
import socket
import threading
import time

# The proxy holds this write until it is withdrawn.
writer = threading.Thread(target=db.add, args=[prefix + "n"])
began = time.monotonic()
writer.start()
time.sleep(0.01)
assert time.monotonic() - began < 3, "the write blocked all threads"
writer.join()
assert db.get(prefix + "n").text == "1"

# The pause between two attempts yields.
ran = []
threading.Timer(0.05, ran.append, [True]).start()
dengine._stop.NEVER.sleep(0.3)
assert ran, "a pause blocked all threads"

# Calls that the library's own timeout interrupts still leave a server that hangs.
Timeout = sys.modules[library].Timeout
with socket.create_server(("127.0.0.1", 0)) as hung:
    two = dengine.Client([f"127.0.0.1:{hung.getsockname()[1]}", url])
    item = None
    for _ in range(20):
        with Timeout(0.4, False):
            item = two.get(prefix + "n")
            break
    assert item, "the client stayed at the server that hangs"

# A forked process does not keep its parent's lock alive.
parent = os.fork()
if parent == 0:
    db.lock(prefix, ttl=2)
    time.sleep(0.01)  # gevent prints a traceback if a thread has started just before a fork
    child = os.fork()
    if child == 0:
        time.sleep(60)
        os._exit(0)
    db.put(prefix + "child", str(child))
    os._exit(0)
child = int(db.wait(prefix + "child").text)
try:
    db.lock(prefix, wait=20).release()
finally:
    os.kill(child, signal.SIGKILL)
