"""Transactions, and how they are kept behind the abandoned writes to their keys."""

from __future__ import annotations

import contextlib
import secrets
import time
from typing import Any, Iterable, Mapping, Sequence

from ._cluster import Cluster, Limits
from ._errors import Error, Unavailable
from ._series import KEY_REUSED, Keys, Write
from ._values import encode_txn, to_base64

_CLOSING_TURN = 0.25  # how long a write waits for another thread to settle a series, which may be stuck
_MAX_WRITE_ESTIMATE = 1.0  # if closing takes longer, it has probably waited for a failover
_MAX_BATCH = 128
_MAX_KEY_BYTES = 4096


def transact(cluster: Cluster, writes: Iterable[Mapping[str, Any]],
             checks: Iterable[Mapping[str, Any]]) -> list[dict[str, int]]:
    """Runs a transaction exactly once, after making sure that no abandoned write can overtake it."""
    body = encode_txn(writes, checks)
    keys = Keys.written_by(body["then"])
    limits = Limits(cluster.deadline(Limits()))

    # A cancelled write's thread may be about to get its response, or to give up its series.
    pending = cluster.series.conflicts(keys)
    if pending and _wait_for_turn(pending[0], cluster.deadline(limits)):
        pending[0].turn.release()

    with cluster.series.next_write(keys, pending) as write:
        _close(cluster, [other for other in pending if other is not write.earlier and not other.settled], keys, limits)
        return cluster.send_txn(body, limits, {"Idempotency-Key": write.new_key()})


def close_abandoned(cluster: Cluster, key: bytes, limits: Limits) -> None:
    """Makes sure that no abandoned write to the key can overtake a write that has no idempotency key."""
    keys = Keys(frozenset([key]), ())
    _close(cluster, cluster.series.conflicts(keys), keys, limits)


def _wait_for_turn(write: Write, deadline: float) -> bool:
    return write.turn.acquire(timeout=min(_CLOSING_TURN, max(deadline - time.monotonic(), 0) / 4))


def _close(cluster: Cluster, pending: Sequence[Write], keys: Keys, limits: Limits) -> None:
    """Settles the abandoned writes, by closing their series unless another thread gets there first."""
    if not pending:
        return

    start, deadline, key = time.monotonic(), cluster.deadline(limits), min(keys.names)
    while pending:
        with contextlib.ExitStack() as turns:
            if _wait_for_turn(pending[0], deadline):
                turns.callback(pending[0].turn.release)
            ours = [pending[0]]
            for write in pending[1:_MAX_BATCH]:
                if write.turn.acquire(blocking=False):
                    turns.callback(write.turn.release)
                    ours.append(write)

            _close_together(cluster, [write for write in ours if not write.settled], key, limits)
            if not ours[0].settled:
                _close_alone(cluster, ours[0], key, limits)
        pending = [write for write in pending if not write.settled]

    # If the later write were cut short, the next one would have to close its series, and so on forever.
    now = time.monotonic()
    if deadline - now < min(now - start, _MAX_WRITE_ESTIMATE):
        raise Unavailable("not sent, because too little time was left after waiting for an earlier write")


def _close_together(cluster: Cluster, writes: Sequence[Write], key: bytes, limits: Limits) -> None:
    """Saves round trips if there are several series to close. Any that it fails to close are left unsettled."""
    if len(writes) < 2:
        return

    body = {"writes": [{"idempotency_key": write.new_key(closing=True), **_no_change(key)} for write in writes]}
    with contextlib.suppress(Error):
        results = cluster.send_json("/kv/batch", "results", limits, body)["results"]
        for write, result in zip(writes, results, strict=False):
            if result.get("status") in (200, 422):
                cluster.series.settle(write)


def _close_alone(cluster: Cluster, write: Write, key: bytes, limits: Limits) -> None:
    try:
        cluster.send_txn(_no_change(key), limits, {"Idempotency-Key": write.new_key(closing=True)}, is_noop=True)
    except Error as error:
        if error.code != KEY_REUSED and not write.settled:
            kind = Unavailable if isinstance(error, Unavailable) else Error
            message = f"not sent, because an earlier write that it must follow is still pending: {error}"
            raise kind(message, error.status, error.code) from error
    cluster.series.settle(write)


def _no_change(key: bytes) -> dict[str, Any]:
    """Returns a transaction that deletes a nonexistent key, which starts with key so that the token is allowed to."""
    suffix = b" " + secrets.token_hex(16).encode()
    return {"then": [{"delete_base64": to_base64(key[:_MAX_KEY_BYTES - len(suffix)] + suffix)}]}
