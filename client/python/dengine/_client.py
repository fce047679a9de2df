"""The public API."""

from __future__ import annotations

import builtins
import math
import os
import time
from typing import Any, Iterable, Iterator, Literal, Mapping
from urllib.parse import urlencode

from ._cluster import BLOCKING_PROGRESS_LIMIT, DEFAULT_TIMEOUT, POLL_WAIT, Cluster, Limits, log
from ._connection import Server
from ._errors import Unavailable
from ._lease import Lease
from ._lock import Lock, Registration, lock_key, new_stored_value, to_holder
from ._stop import Stop, Stopped
from ._values import (UNCONDITIONAL, Data, Duration, Item, encode_range, to_bytes, to_etag, to_item, to_key, to_limit, to_seconds,
                      to_timeout)
from ._watch import Watch
from ._writes import transact


class Client:
    """A client for one cluster. Threads and forked processes can share it, and it does not need to be closed.

    Keys and values (Data) are str or bytes, and a Duration is a number of seconds or a timedelta. Every
    method raises TypeError for an argument of the wrong type, Error if the cluster rejects the request, and
    Unavailable if the timeout expires.
    """

    def __init__(self, url: str | Iterable[str] | None = None, token: str | None = None,
                 certs: str | os.PathLike[str] | None = None, timeout: Duration | None = DEFAULT_TIMEOUT,
                 consistency: Literal["linearizable", "eventual"] = "linearizable"):
        """Creates a client without connecting. Raises TypeError, ValueError or OSError if a setting is invalid.

        url gives the addresses of balancers or nodes, as a list or a comma-separated string. token is the
        access token's secret. certs is the path of ca.crt or its directory; if set, all addresses use TLS,
        and http:// is an error. They default to DENGINE_URL (or 127.0.0.1:8080), DENGINE_TOKEN and
        DENGINE_CERTS. With a token and no certs, each address must start with https:// or http://. ca.crt is
        read only once, so restart your application after changing the cluster's CA.

        timeout limits the total duration of a call, including retries; None means no limit. The default is
        long enough for a failover or a slow cluster. Writes are never retried for more than 5 minutes,
        because the cluster only remembers them for 10.

        consistency applies to get, get_many, list and count, regardless of the cluster's default. A
        linearizable read sees every write that was acknowledged before it started. An eventual read is cheaper
        but may miss recent writes, so do not use it for data protected by a lock. Locks, registrations,
        watches and wait are always linearizable.
        """
        token = token or os.environ.get("DENGINE_TOKEN", "")
        certs = certs or os.environ.get("DENGINE_CERTS")
        url = url or os.environ.get("DENGINE_URL") or f"{'https' if certs else 'http'}://127.0.0.1:8080"

        if not isinstance(token, str):
            raise TypeError(f"token is {type(token).__name__}: want str")
        token = token.strip()
        if not (token.isascii() and token.isprintable()):
            raise ValueError("the token contains a line break or other special character; pass only the secret")
        if consistency not in ("linearizable", "eventual"):
            raise ValueError(f"consistency is {consistency!r}: want 'linearizable' or 'eventual'")
        if isinstance(url, bytes) or not isinstance(url, Iterable):
            raise TypeError(f"url is {type(url).__name__}: want str or a list of str, such as 'lb1:8080,lb2:8080'")

        addresses = url.split(",") if isinstance(url, str) else url
        self._cluster = Cluster([Server(address, certs, bool(token)) for address in addresses], token, to_timeout(timeout))
        self._consistency = consistency
        self._poll_unfinished = False  # a wait has started to poll, and none has seen a change since

    def get(self, key: Data) -> Item | None:
        """Returns the item for a key, or None if the key does not exist."""
        return self._cluster.get(to_key(key), Limits(), self._consistency)

    def get_many(self, keys: Iterable[Data]) -> dict[str, Item]:
        """Reads up to 1,000 keys from a consistent snapshot. Keys that do not exist are omitted from the dict."""
        if isinstance(keys, (str, bytes)):
            raise TypeError(f"keys is {type(keys).__name__}: want a list of keys")
        return self._cluster.read(keys, Limits(), self._consistency)

    def put(self, key: Data, value: Data, ttl: Duration | None = None, etag: int | UNCONDITIONAL = UNCONDITIONAL,
            if_absent: bool = False) -> int:
        """Stores a value and returns its ETag.

        The key expires after ttl, which must be at least a second, or never if ttl is None. If etag is
        given, the key must have that ETag. If etag is 0 or if_absent is true, the key must not exist. See
        txn() for possible errors.
        """
        checks: builtins.list[dict[str, Any]] = [] if etag is UNCONDITIONAL else [{"key": key, "etag": etag}]
        if if_absent:
            checks.append({"key": key, "exists": False})
        return self.txn([{"put": key, "value": value, "ttl": ttl}], *checks)[0]["etag"]

    def add(self, key: Data, by: int = 1, ttl: Duration | None = None) -> int:
        """Adds to a key's decimal value and returns the sum. A missing key counts as 0.

        If this creates the key, it expires after ttl. An existing key keeps its TTL or stays permanent. If
        the value is not a number or the sum overflows, the call fails with the code "not_a_number". See
        txn() for other errors.
        """
        return self.txn([{"add": key, "by": by, "ttl": ttl}])[0]["value"]

    def delete(self, key: Data, etag: int | UNCONDITIONAL = UNCONDITIONAL) -> None:
        """Removes a key if it exists. If etag is given, the key must have that ETag. See txn() for errors."""
        checks = [] if etag is UNCONDITIONAL else [{"key": key, "etag": etag}]
        self.txn([{"delete": key}], *checks)

    def delete_prefix(self, prefix: Data) -> int:
        """Atomically removes all keys with a prefix and returns how many there were. See txn() for errors.

        Raises ValueError if the prefix is empty; see delete_all(). If more than 10,000 keys match, the call
        fails and removes nothing; use list() and delete the keys in pages instead.
        """
        return self.txn([{"delete_prefix": prefix}])[0]["deleted"]

    def delete_all(self) -> int:
        """Like delete_prefix(), but removes every key."""
        return self.txn([{"delete_all": True}])[0]["deleted"]

    def txn(self, writes: Iterable[Mapping[str, Any]], *checks: Mapping[str, Any]) -> builtins.list[dict[str, int]]:
        """Executes the writes in order, atomically and exactly once, if all checks pass.

            db.txn([{"put": "users/alice", "value": "Alice"}, {"add": "user-count", "by": 1}],
                   {"key": "users/alice", "exists": False})

        A write is {"put": key, "value": v, "ttl": 60}, {"delete": key}, {"delete_prefix": prefix},
        {"delete_all": True}, {"add": key, "by": 1, "ttl": 60} or {"touch": key, "ttl": 60}. "by" is required,
        and "ttl" is optional except for touch. Touch sets a new TTL without changing the value or ETag, and
        raises ConditionFailed if the key does not exist.

        A check is {"key": key, "etag": 7} or {"key": key, "exists": False}, and requires read permission on
        the key. Type checkers cannot validate these dicts; the cluster rejects invalid fields at run time.

        Returns one result per write, containing "etag" for put and add, "value" (the sum) for add, and
        "deleted" (the number of keys) for delete_prefix and delete_all.

        Raises ConditionFailed if any checks fail, and lists them in its failed attribute. OutcomeUnknown
        means that the writes may have been executed. Any other Error means that nothing was written.

        A write that has an unknown outcome or is interrupted is executed before the client's later writes
        to the same keys, or not at all.
        """
        return transact(self._cluster, writes, checks)

    def list(self, prefix: Data = "", *, start: Data | None = None, end: Data | None = None,
             reverse: bool = False, keys_only: bool = False, limit: int | None = None) -> Iterator[Item]:
        """Yields the keys with the given prefix, in byte order, or in descending order if reverse is true.

        start is the lowest key and end is the key to stop before, even in reverse. Both must start with the
        prefix. If keys_only is true, the values are not downloaded, and each item's value is empty. limit is
        the most keys to yield in total.

        Keys are fetched in pages of up to 1,000. Each page is a consistent snapshot, and the timeout
        applies to each page separately.
        """
        query = encode_range(prefix, start, end, reverse, keys_only)
        remaining = to_limit(limit)
        while query and remaining > 0:
            items, query = self._read_page(query, remaining)
            remaining -= len(items)
            yield from items

    def count(self, prefix: Data = "", *, start: Data | None = None, end: Data | None = None) -> int:
        """Returns the number of keys that list() would yield, from a consistent snapshot and without reading them."""
        path = f"/kv?count&consistency={self._consistency}&{encode_range(prefix, start, end)}"
        return int(self._cluster.send_json(path, "count", Limits())["count"])

    def _read_page(self, query: str, limit: float) -> tuple[builtins.list[Item], str]:
        """Returns a page of up to limit keys and the query for the next page, which is empty after the last one."""
        path = f"/kv?limit={min(limit, 1000)}&consistency={self._consistency}&{query}"
        page = self._cluster.send_json(path, "items", Limits())
        next_query = urlencode({"cursor": page["cursor"]}) if "cursor" in page else ""
        return [to_item(fields) for fields in page["items"]], next_query

    def wait(self, key: Data, etag: int = 0, timeout: Duration | None = None) -> Item | None:
        """Blocks until the key's ETag differs from etag, then returns its item, or None if the key is gone.

        If etag is 0, this waits until the key exists. It keeps retrying through outages and ignores the
        client's timeout. If timeout is given, it raises TimeoutError when that expires.
        """
        seconds = to_timeout(timeout)
        name = to_key(key)
        if not name:
            raise ValueError("the key is empty; keys must be at least one byte long")

        limits = Limits(retry_forever=True, stop=Stop(time.monotonic() + seconds))
        etag = to_etag(etag)

        # When a poll is cut short, we can't tell a hung server from an unchanged key. Start with a plain read if
        # the timeout is short, or if the caller's own timeout may have interrupted the last poll.
        is_short = seconds < POLL_WAIT + 2 * BLOCKING_PROGRESS_LIMIT
        try:
            if is_short or self._poll_unfinished:
                read_limits = Limits(deadline=limits.stop.deadline) if is_short else limits
                item = self._cluster.get(name, read_limits)
                if (item.etag if item else 0) != etag:
                    return item

            self._poll_unfinished = True
            item = self._cluster.wait_for_change(name, etag, limits)
            self._poll_unfinished = False
            return item
        except (Stopped, Unavailable):
            raise TimeoutError(f"no change to {name!r} was seen within {seconds} s") from None

    def watch(self, prefix: Data) -> Watch[dict[str, Item]]:
        """Returns an iterator that yields all keys with a prefix, first immediately and then after each change.

            watch = db.watch("flags/")
            for items in watch:  # until another thread calls watch.close()
                flags = {key: item.text for key, item in items.items()}

        Each dict is a consistent snapshot, but intermediate states may be skipped. Only the changes are
        sent over the network. The same dict is yielded every time and is updated in place between
        iterations. Do not modify it, and copy it if you want to keep a snapshot or pass one to another
        thread.

        A watch keeps retrying through outages and ignores the client's timeout.
        """
        return Watch(self._cluster, to_bytes(prefix, "prefix"), lambda items, changed: items)

    def changes(self, prefix: Data) -> Watch[builtins.list[Item]]:
        """Like watch(), but reports which keys changed.

        It first yields all keys with the prefix, and from then on only those that differ from the previous
        state, in byte order. Deleted and expired keys have an etag of 0.
        """
        return Watch(self._cluster, to_bytes(prefix, "prefix"), lambda items, changed: changed)

    def lock(self, name: Data, ttl: Duration = 10, wait: Duration | None = None, value: Data = "") -> Lock:
        """Acquires the named lock (the key locks/NAME) and returns it for use in a single with statement.

            with db.lock("report", wait=30) as lock:
                db.txn([{"put": "report/last", "value": "today"}], lock.check)

        The lock is held as soon as this method returns, so call it each time you need the lock. The lock is
        not reentrant, and also excludes other threads in the same process. Waiters take turns, but not in
        order of arrival. If the holder dies, the lock expires after ttl.

        wait is how long to wait for another holder or an outage before raising LockHeld or Unavailable.
        None waits forever, and 0 tries once. Even with a short wait, the first attempt can take as long as
        the client's timeout, or 5 s if it cannot even read the lock's key. Undoing a write with an unknown
        outcome can take as long as a release.

        value, such as the caller's address, is what others get from holder(). It is limited to 256 bytes, and
        cannot change while the lock is held. Callers with the same value still exclude each other.
        """
        seconds = math.inf if wait is None else to_seconds(wait, "wait")
        lease = Lease(self._cluster, lock_key(name), new_stored_value(value), ttl)

        try:
            lease.acquire(seconds)
            return Lock(lease)
        except BaseException:
            lease.stop.set()  # the renewal thread may already be running
            lease.abandon(lease.cleanup_deadline())
            raise

    def holder(self, name: Data) -> Item | None:
        """Returns the named lock's current holder, or None if the lock is free.

        The item's value is the one that the holder passed to lock(), and its etag is the holder's Lock.etag. A
        holder that has died is reported until its lock expires. This needs only read permission on the key.
        """
        return to_holder(self._cluster.get(to_key(lock_key(name)), Limits()))

    def watch_holder(self, name: Data) -> Watch[Item | None]:
        """Like watch(), but yields what holder() returns, first immediately and then whenever it changes."""
        key = to_key(lock_key(name))
        return Watch(self._cluster, lock_key(name), lambda items, changed: to_holder(items.get(key)), only_key=key)

    def register(self, key: Data, value: Data, ttl: Duration = 10) -> Registration:
        """Writes a key and keeps it alive in the background. Use the result in a with statement.

        If the process dies, the key expires after ttl. If the key expires or is modified, it is rewritten.
        Each process therefore needs its own key, and must use Registration.set to change the value.

        Raises Error if the cluster rejects the key. If the cluster is unavailable, this logs a warning and
        returns within the timeout, and the key is written once the cluster recovers.
        """
        lease = Lease(self._cluster, key, value, ttl)
        deadline = time.monotonic() + min(self._cluster.timeout, lease.ttl)
        try:
            lease.replace(deadline)
        except Unavailable as error:
            log.warning("cannot register %r, retrying: %s", lease.key, error)

        try:
            return Registration(lease, self._cluster.timeout)
        except RuntimeError:  # the renewal thread could not start
            lease.abandon(lease.cleanup_deadline())
            raise
