"""The calls that a program makes."""

from __future__ import annotations

import builtins
import math
import os
import secrets
import socket
import time
from typing import Any, Iterable, Iterator, Literal, Mapping
from urllib.parse import urlencode

from ._cluster import DEFAULT_TIMEOUT, ENDLESS_SILENCE, MAX_WAIT, Cluster, Limits, log
from ._connection import Server
from ._errors import Unavailable
from ._lease import Lease
from ._lock import Lock, Registration
from ._series import next_key
from ._stop import Stop, Stopped
from ._values import Data, Duration, Item, to_bytes, to_int, to_item, to_key, to_seconds, to_timeout
from ._watch import Watch


class Client:
    """Sends requests to one cluster. Threads and forked processes may share it, and it needs no closing.

    Keys and values (Data) are str or bytes, and a Duration is a number of seconds or a timedelta. Each
    call raises TypeError for an argument of another type, Error if the cluster refuses the request, and
    Unavailable after the timeout.
    """

    def __init__(self, url: str | Iterable[str] | None = None, token: str | None = None,
                 certs: str | os.PathLike[str] | None = None, timeout: Duration | None = DEFAULT_TIMEOUT,
                 consistency: Literal["linearizable", "eventual"] = "linearizable"):
        """Raises TypeError, ValueError or OSError if a setting is invalid. It makes no connection.

        url has addresses of balancers or nodes, as a list or separated by commas. token is the secret
        of a token. certs is a directory with ca.crt, and makes addresses without a scheme use TLS. The
        defaults are DENGINE_URL (or 127.0.0.1:8080), DENGINE_TOKEN and DENGINE_CERTS. ca.crt is read
        once, so restart your program after the cluster has got a new CA.

        timeout limits a call with all of its retries, and None means no limit. The default outlasts a
        failover and a slow cluster. A write is repeated for at most 5 minutes, because the cluster
        forgets it after 10.

        consistency is that of get, get_many and list, whatever the default of the cluster is. A
        linearizable read sees every write that was acknowledged before it began. An eventual read is
        cheaper, but may miss recent writes: do not use it for data that a lock guards. Locks,
        registrations, watches and wait are always linearizable.
        """
        url = url or os.environ.get("DENGINE_URL") or "127.0.0.1:8080"
        token = token or os.environ.get("DENGINE_TOKEN", "")
        certs = certs or os.environ.get("DENGINE_CERTS")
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
        self._cluster = Cluster([Server(address, certs) for address in addresses], token, to_timeout(timeout))
        self._consistency = consistency

    def get(self, key: Data) -> Item | None:
        """Returns a key, or None if it does not exist."""
        return self.get_many([key]).get(to_key(key))

    def get_many(self, keys: Iterable[Data]) -> dict[str, Item]:
        """Returns up to 1,000 keys from one state of the cluster. The dict lacks the keys that do not exist."""
        if isinstance(keys, (str, bytes)):
            raise TypeError(f"keys is {type(keys).__name__}: want a list of keys")
        return self._cluster.read(keys, Limits(), self._consistency)

    def put(self, key: Data, value: Data, ttl: Duration | None = None, etag: int | None = None, if_absent: bool = False) -> int:
        """Stores a value, and returns its ETag.

        The key expires after ttl, which is at least a second, or never if ttl is None or 0. With etag,
        the key must have that ETag. With if_absent, it must not exist. The errors are those of txn.
        """
        checks: builtins.list[dict[str, Any]] = [] if etag is None else [{"key": key, "etag": etag}]
        if if_absent:
            checks.append({"key": key, "exists": False})
        return self.txn([{"put": key, "value": value, "ttl": ttl}], *checks)[0]["etag"]

    def add(self, key: Data, by: int = 1, ttl: Duration | None = None) -> int:
        """Adds to the decimal value of a key, and returns the sum. A missing key counts as 0.

        If this creates the key, the key expires after ttl. An existing key keeps its TTL, or stays permanent.
        The errors are those of txn, with the code "not_a_number" for another value or an overflow.
        """
        return self.txn([{"add": key, "by": by, "ttl": ttl}])[0]["value"]

    def delete(self, key: Data, etag: int | None = None) -> None:
        """Removes a key, if it exists. With etag, the key must have that ETag. The errors are those of txn."""
        checks = [] if etag is None else [{"key": key, "etag": etag}]
        self.txn([{"delete": key}], *checks)

    def delete_prefix(self, prefix: Data) -> int:
        """Removes all keys with a prefix in one step, and returns their number. The errors are those of txn."""
        return self.txn([{"delete_prefix": prefix}])[0]["deleted"]

    def txn(self, writes: Iterable[Mapping[str, Any]], *checks: Mapping[str, Any]) -> builtins.list[dict[str, int]]:
        """Executes writes in their order, as one step and once, if all checks hold.

            db.txn([{"put": "users/alice", "value": "Alice"}, {"add": "user-count", "by": 1}],
                   {"key": "users/alice", "exists": False})

        A write is {"put": key, "value": v, "ttl": 60}, {"delete": key}, {"delete_prefix": prefix},
        {"add": key, "by": 1, "ttl": 60} or {"touch": key, "ttl": 60}. Only touch requires "ttl": it sets a new
        TTL without changing the value or the ETag, and raises ConditionFailed if the key does not exist.

        A check is {"key": key, "etag": 7} or {"key": key, "exists": False}, and
        needs the right to read the key. Each write has a result: "etag" for put and add, "value" with
        the sum of add, and "deleted" with the number of keys of delete_prefix. The field "by" is required.
        A type checker cannot check these dicts: the cluster refuses a wrong field when the call runs.

        Raises ConditionFailed, whose field failed lists the checks that do not hold. After
        OutcomeUnknown, the writes may have been executed. After any other Error, nothing was written.
        """
        with next_key() as key:
            return self._cluster.transact(writes, checks, Limits(), {"Idempotency-Key": key})

    def list(self, prefix: Data = "") -> Iterator[Item]:
        """Yields all keys with a prefix, in byte order.

        Each page of up to 1,000 keys is from one state, and the timeout applies to each page.
        """
        query: dict[str, Any] = {"prefix": to_bytes(prefix, "prefix")}
        while True:
            page = self._cluster.call(f"/kv?limit=1000&consistency={self._consistency}&{urlencode(query)}", "items", Limits())
            yield from map(to_item, page["items"])
            if "cursor" not in page:
                return
            query = {"cursor": page["cursor"]}

    def wait(self, key: Data, etag: int = 0, timeout: Duration | None = None) -> Item | None:
        """Blocks until a key has another ETag than etag, and returns the key, or None if it is gone.

        With the ETag 0, this waits until the key exists. It outlasts outages, and the client's timeout
        does not apply. It raises TimeoutError after its own timeout, if there is one.
        """
        seconds = to_timeout(timeout)
        name = to_key(key)
        if not name:
            raise ValueError("the key is empty; keys must be at least one byte long")
        limits = Limits(is_endless=True, stop=Stop(time.monotonic() + seconds))
        etag = to_int(etag, "etag")
        try:
            # A poll that the timeout ends cannot tell a hung server from a key that stays the same, but a read can.
            if seconds < MAX_WAIT + 2 * ENDLESS_SILENCE:
                item = self._cluster.read([name], Limits(deadline=limits.stop.at)).get(name)
                if (item.etag if item else 0) != etag:
                    return item
            return self._cluster.await_change(name, etag, limits)
        except (Stopped, Unavailable):
            raise TimeoutError(f"no change to {name!r} was seen within {seconds} s") from None

    def watch(self, prefix: Data) -> Watch[dict[str, Item]]:
        """Returns an iterator that yields all keys with a prefix: at once, and after each change.

            watch = db.watch("flags/")
            for items in watch:  # until another thread calls watch.close()
                flags = {key: item.text for key, item in items.items()}

        Each time, the dict is one state of the cluster, but states in between may be skipped. Only
        changes are transferred. The dict is the same one each time, and is updated between the runs of
        the loop's body. Do not change it, and copy it to keep a state or to pass it to another thread.

        A watch outlasts outages, and the client's timeout does not apply.
        """
        return Watch(self._cluster, to_bytes(prefix, "prefix"), lambda items, changed: items)

    def changes(self, prefix: Data) -> Watch[builtins.list[Item]]:
        """Is watch for a caller that needs to know what has changed.

        It yields all keys with a prefix, and then each time the keys that differ from the previous
        state, in byte order. A key that was deleted or has expired has the etag 0.
        """
        return Watch(self._cluster, to_bytes(prefix, "prefix"), lambda items, changed: changed)

    def lock(self, name: Data, ttl: Duration = 10, wait: Duration | None = None) -> Lock:
        """Takes the lock with a name, which is the key locks/NAME, and returns it for one with statement.

            with db.lock("report", wait=30) as lock:
                db.txn([{"put": "report/last", "value": "today"}], lock.check)

        The lock is held as soon as this call returns, so call it for each use. It excludes threads of
        the same process too, and is not reentrant. If the holder dies, the lock expires after ttl.

        wait is how long to wait for another holder, or for the end of an outage: None means forever,
        and 0 means one try. The call then raises LockHeld or Unavailable. However short wait is, the
        first try may take the client's timeout, or 5 s if it cannot even read the lock's key. Undoing
        a write with an unknown outcome may take as long as a release. Waiting clients have no order.
        """
        seconds = math.inf if wait is None else to_seconds(wait, "wait")
        holder = f"process {os.getpid()} on {socket.gethostname()} ({secrets.token_hex(16)})"
        lease = Lease(self._cluster, b"locks/" + to_bytes(name, "name"), holder, ttl)
        try:
            lease.acquire(seconds)
            return Lock(lease)
        except BaseException:
            lease.stop.set()  # the renewal thread may already be running
            lease.abandon(lease.cleanup_deadline())
            raise

    def register(self, key: Data, value: Data, ttl: Duration = 10) -> Registration:
        """Writes a key, and keeps it present in the background. Use the result in a with statement.

        If the process dies, the key expires after ttl. The key is written again if it has expired or was
        changed. So each process needs a key of its own: two would keep replacing each other's value.

        Raises Error if the cluster refuses the key. If the cluster is unavailable, this logs a warning
        and returns within the timeout, and the key is written once the outage is over.
        """
        lease = Lease(self._cluster, key, value, ttl)
        deadline = time.monotonic() + min(self._cluster.timeout, lease.ttl)
        try:
            lease.get(deadline)  # without the right to read, each renewal would fail
            lease.put(deadline)
        except Unavailable as error:
            log.warning("cannot register %r, retrying: %s", lease.key, error)
        return Registration(lease)
