"""Watches the keys under a prefix."""

from __future__ import annotations

from typing import Callable, Iterator, TypeVar
from urllib.parse import urlencode

from ._cluster import POLL_WAIT, Cluster, Limits
from ._errors import Error
from ._stop import Stop, Stopped
from ._values import Item, to_bytes, to_item

_RESYNC_DELAY = 0.1  # delay before rereading all keys after a too_old error

_T = TypeVar("_T")


class Watch(Iterator[_T]):
    """The iterator returned by Client.watch and Client.changes. It runs until it is closed.

    A watch has no background thread; it blocks the thread that iterates over it. It keeps retrying through
    outages, and switches away from a hung server within about 6 s. It raises Error if the cluster rejects
    the read. When used in a with statement, it is closed on exit.
    """

    def __init__(self, cluster: Cluster, prefix: bytes, make_result: Callable[[dict[str, Item], list[Item]], _T],
                 only_key: str | None = None):
        self._cluster = cluster
        self._prefix = prefix
        self._make_result = make_result  # builds the value to yield from all items and the changed ones
        self._only_key = only_key  # if set, the prefix's other keys are ignored
        self._items: dict[str, Item] = {}
        self._since = ""  # position to resume from; if empty, all keys are read
        self._first = True
        self._poll_unfinished = False  # a poll has started, and its result has not been applied
        self._stop = Stop()

    def close(self) -> None:
        """Stops the iteration within a quarter of a second, even during an outage.

        close does not block, so it is safe to call from any thread, coroutine or signal handler.
        """
        self._stop.set()

    def __enter__(self) -> Watch[_T]:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __next__(self) -> _T:
        while polled := self._poll():
            changed = self._advance(*polled)
            if changed is not None:
                return self._hand_over(changed)
        raise StopIteration

    def _poll(self) -> tuple[dict[str, Item], str] | None:
        """Waits for updates and returns them with the new position, or None if the watch is closed.

        It does not advance the watch, so its result can be discarded.
        """
        # An interrupted long poll can't tell a hung server from unchanged keys, so follow it with a plain read.
        long_poll = not self._poll_unfinished
        self._poll_unfinished = True

        since = self._since
        while not self._stop.is_set():
            try:
                return self._fetch_updates(since, long_poll)
            except Stopped:
                break
            except Error as error:
                if error.code != "too_old":
                    raise
                since = ""
                self._stop.sleep(_RESYNC_DELAY)
        return None

    def _advance(self, updates: dict[str, Item], since: str) -> list[Item] | None:
        """Applies the result of a poll. Returns the changed items, or None if there is nothing new."""
        changed = self._apply(updates)
        self._since = since
        self._poll_unfinished = False
        return changed if changed or self._first else None

    def _hand_over(self, changed: list[Item]) -> _T:
        self._first = False
        return self._make_result(self._items, changed)

    def _fetch_updates(self, since: str, long_poll: bool) -> tuple[dict[str, Item], str]:
        """Reads pages until it reaches a consistent state. Returns the updates and the new position."""
        # When rereading all keys, assume that a key was deleted unless it appears in a page.
        updates = {} if since else {key: Item(key, b"", 0) for key in self._items}
        wait = POLL_WAIT if since and long_poll else 0

        while True:
            path = "/kv?consistency=linearizable&" + urlencode({"prefix": self._prefix, "since": since})
            if wait:
                path += f"&wait={wait}s"
            page = self._cluster.send_json(path, "since", Limits(retry_forever=True, stop=self._stop, wait=wait))

            updates.update((item.key, item) for item in map(to_item, page["items"]))
            since = str(page["since"])
            if not page["more"]:
                return updates, since
            wait = 0

    def _apply(self, updates: dict[str, Item]) -> list[Item]:
        """Applies updates to the local copy and returns those that changed it, sorted by key."""
        changed = [item for key, item in updates.items()
                   if self._only_key in (None, key) and item != self._items.get(key, Item(key, b"", 0))]
        changed.sort(key=lambda item: to_bytes(item.key))
        for item in changed:
            if item.etag:
                self._items[item.key] = item
            else:
                del self._items[item.key]
        return changed
