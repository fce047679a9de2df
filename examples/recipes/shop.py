"""A web application with live settings, a counter and a lock. See docs/guides/recipes.md."""

import logging
import signal
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import dengine

db = dengine.Client(timeout=5)  # limits how long each call can block a request
watch = db.watch("shop/settings/")
settings: dict[str, dengine.Item] = {}  # the defaults apply until the first state arrives


def follow_settings() -> None:
    global settings
    while True:
        try:
            for items in watch:
                settings = dict(items)  # a copy, because the watch updates items in place
            return  # the watch was closed
        except dengine.Error as error:  # a rejected token, for example; the watch can resume
            logging.warning("the settings may be out of date: %s", error)
            time.sleep(1)


def greet() -> str:
    greeting = settings.get("shop/settings/greeting")
    visits = db.add("shop/visits")
    return f"{greeting.text if greeting else 'Hello'}, visitor {visits}"


def write_report() -> str:
    with db.lock("shop/report", wait=0) as lock:
        db.txn([{"put": "shop/report", "value": time.asctime()}], lock.check)
    return "the report is written"


class Handler(BaseHTTPRequestHandler):
    timeout = 10  # a browser's idle connection can delay shutdown by at most this long

    def do_GET(self) -> None:
        try:
            self.respond(200, greet())
        except dengine.Error as error:
            self.respond(503, str(error))

    def do_POST(self) -> None:
        try:
            self.respond(200, write_report())
        except dengine.LockHeld:
            self.respond(409, "a report is being written")
        except dengine.Error as error:
            self.respond(503, str(error))

    def respond(self, status: int, text: str) -> None:
        self.send_response(status)
        self.send_header("Content-Type", "text/plain; charset=utf-8")
        self.end_headers()
        self.wfile.write(text.encode() + b"\n")


def main() -> None:
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # treat SIGTERM like Ctrl-C
    server = ThreadingHTTPServer(("127.0.0.1", 8000), Handler)
    server.daemon_threads = False  # make server_close wait for in-flight requests
    follower = threading.Thread(target=follow_settings)
    follower.start()
    try:
        server.serve_forever()
    except KeyboardInterrupt:
        pass
    finally:
        server.server_close()
        watch.close()
        follower.join()


if __name__ == "__main__":
    main()
