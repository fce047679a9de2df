"""Follows the keys with a prefix."""

from __future__ import annotations

from typing import Callable, Iterator, TypeVar
from urllib.parse import urlencode

from ._cluster import MAX_WAIT, Cluster, Limits
from ._errors import Error
from ._stop import Stop, Stopped
from ._values import Item, to_bytes, to_item

_RESTART_PAUSE = 0.1  # before a watch reads all keys again

_T = TypeVar("_T")


class Watch(Iterator[_T]):
    """The iterator returned by Client.watch and Client.changes. It runs until it is closed.

    A watch has no background thread; it blocks the thread that iterates over it. It keeps retrying through
    outages, and switches away from a hung server within about 6 s. It raises Error if the cluster rejects
    the read. When used in a with statement, it is closed on exit.
    """

    def __init__(self, cluster: Cluster, prefix: bytes, show: Callable[[dict[str, Item], list[Item]], _T]):
        self._cluster = cluster
        self._prefix = prefix
        self._show = show  # makes an element from all keys and those that have changed
        self._items: dict[str, Item] = {}
        self._since = ""  # position of the items; empty if all keys must be read
        self._is_first = True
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
        while not self._stop.is_set():
            try:
                updates, since = self._read_round()
            except Stopped:
                break
            except Error as error:
                if error.code != "too_old":
                    raise
                self._since = ""
                self._stop.sleep(_RESTART_PAUSE)
                continue
            changed = self._apply(updates)
            self._since = since
            if changed or self._is_first:
                self._is_first = False
                return self._show(self._items, changed)
        raise StopIteration

    def _read_round(self) -> tuple[dict[str, Item], str]:
        """Reads pages until they lead to one state, and returns their keys and the position of that state."""
        since = self._since
        # Without a position, a key is deleted unless a page has it.
        updates = {} if since else {key: Item(key, b"", 0) for key in self._items}
        wait = MAX_WAIT if since else 0
        while True:
            path = "/kv?consistency=linearizable&" + urlencode({"prefix": self._prefix, "since": since})
            if wait:
                path += f"&wait={wait}s"
            page = self._cluster.call(path, "since", Limits(is_endless=True, stop=self._stop, wait=wait))
            updates.update((item.key, item) for item in map(to_item, page["items"]))
            since = str(page["since"])
            if not page["more"]:
                return updates, since
            wait = 0

    def _apply(self, updates: dict[str, Item]) -> list[Item]:
        """Updates the copy, and returns the updates that have changed it, in byte order."""
        changed = [item for key, item in updates.items() if item != self._items.get(key, Item(key, b"", 0))]
        changed.sort(key=lambda item: to_bytes(item.key))
        for item in changed:
            if item.etag:
                self._items[item.key] = item
            else:
                del self._items[item.key]
        return changed
