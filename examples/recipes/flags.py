"""Follows live settings in a background thread. See docs/guides/recipes.md."""

import logging
import threading
import time

import dengine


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

    def close(self) -> None:
        self._watch.close()
        self._thread.join()


flags = Flags(dengine.Client())
try:
    while True:
        print("checkout is", flags.get("checkout", "off"), flush=True)
        time.sleep(1)
finally:
    flags.close()
