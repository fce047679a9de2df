"""Tests the client under gevent or eventlet. Run by worksWithGreenThreads in scenarios_test.go."""

import contextlib
import faulthandler
import io
import signal
import sys

library, url, prefix = sys.argv[1:]
if library == "eventlet":
    import eventlet
    with contextlib.redirect_stderr(io.StringIO()):  # on Python 3.15, it warns even in an empty program
        eventlet.monkey_patch()

import dengine

# Exit with a traceback after a minute. The clock starts here because importing eventlet alone can
# take that long in a busy sandbox.
faulthandler.register(signal.SIGALRM, chain=True)
signal.alarm(60)

db = dengine.Client(url)
db.get(prefix)  # leaves an idle connection
if library == "gevent":  # patch after creating the client, as gunicorn --preload does
    from gevent import monkey
    monkey.patch_all()

import os
import socket
import threading
import time

# The proxy holds this write until it is withdrawn.
writer = threading.Thread(target=db.add, args=[prefix + "n"])
start = time.monotonic()
writer.start()
time.sleep(0.01)
assert time.monotonic() - start < 3, "the write blocked all threads"
writer.join()
counter = db.get(prefix + "n")
assert counter, "the counter was not created"
assert counter.text == "1", f"counter = {counter.text}, want 1"

# The backoff between attempts must yield to other threads.
ran: list[bool] = []
threading.Timer(0.05, ran.append, [True]).start()
dengine._stop.NEVER.sleep(0.3)
assert ran, "the backoff blocked all threads"

# The client must switch away from a hung server even if the library's own timeout interrupts every call.
Timeout = sys.modules[library].Timeout
with socket.create_server(("127.0.0.1", 0)) as hung:
    failover_db = dengine.Client([f"127.0.0.1:{hung.getsockname()[1]}", url])
    item = None
    for _ in range(20):
        with Timeout(0.4, False):
            item = failover_db.get(prefix + "n")
            break
    assert item, "the client did not switch away from the hung server"

# A watch yields to other threads, and a forked process takes no events from its stream.
dengine._watch._QUICK_TURN = dengine._feed._MAX_UNREAD_TIME = dengine._feed._MIN_FIRST_EVENT_LIMIT = 60
dengine._watch.Cluster = type("NoWrites", (), {"last_write": 0})  # as if another process wrote
watch = db.changes(prefix + "w/")
seen: list[str] = []
follower = threading.Thread(target=lambda: seen.extend(item.key for changed in watch for item in changed))
follower.start()
while not watch._feed._streams_work:
    time.sleep(0.01)

keys = [f"{prefix}w/{i}" for i in range(5)]
child = os.fork()
if child == 0:
    for key in keys:
        db.put(key, "")
        time.sleep(0.05)
    os._exit(0)
os.waitid(os.P_PID, child, os.WEXITED | os.WNOWAIT)  # blocks all threads, so that only the child could read the stream
db.put(prefix + "w/last", "")
while prefix + "w/last" not in seen:
    time.sleep(0.01)
assert seen[:-1] == keys, f"the watch saw {seen}, want {keys} first"
watch.close()
follower.join()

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

child_pid = db.wait(prefix + "child")
assert child_pid, "the child's PID was not stored"
child = int(child_pid.text)
try:
    db.lock(prefix, wait=20).release()
finally:
    os.kill(child, signal.SIGKILL)
