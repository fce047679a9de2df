"""Follows live settings in a background thread, and reports whether they are current. See docs/guides/recipes.md."""

import logging
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import dengine

MAX_AGE = 30  # seconds; long enough for a failover


class Flags:
    """Keeps a copy of the keys under flags/. Safe to read from any thread."""

    def __init__(self, db: dengine.Client) -> None:
        self._watch = db.watch("flags/")
        self._items: dict[str, dengine.Item] = {}  # the defaults apply until the first state arrives
        self._thread = threading.Thread(target=self._follow, daemon=True)
        self._thread.start()

    def _follow(self) -> None:
        while True:
            try:
                for items in self._watch:
                    self._items = dict(items)  # a copy, because the watch updates items in place
                return  # the watch was closed
            except dengine.Error as error:  # a rejected token, for example; the watch can resume
                logging.warning("the flags may be out of date: %s", error)
                time.sleep(1)

    def get(self, name: str, default: str) -> str:
        item = self._items.get("flags/" + name)
        return item.text if item else default

    def is_current(self) -> bool:
        """Returns False until the first state arrives, and once the cluster has not confirmed it for MAX_AGE."""
        return time.time() - self._watch.confirmed < MAX_AGE

    def close(self) -> None:
        self._watch.close()
        self._thread.join()


class HealthCheck(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        is_current = flags.is_current()
        self.send_response(200 if is_current else 503)
        self.end_headers()
        self.wfile.write(b"the flags are current\n" if is_current else b"the flags may be out of date\n")


flags = Flags(dengine.Client())
threading.Thread(target=ThreadingHTTPServer(("127.0.0.1", 8001), HealthCheck).serve_forever, daemon=True).start()
try:
    while True:
        print("checkout is", flags.get("checkout", "off"), flush=True)
        time.sleep(1)
finally:
    flags.close()
