"""Reads the changes under a prefix, from a stream where that is best and from polls otherwise.

The rules and limits match the Go client's. See "Watches" in docs/internals/clients.md. Times are uptime values.
"""

from __future__ import annotations

import dataclasses
import math
import random
from typing import Any, Mapping
from urllib.parse import quote_plus

from ._cluster import BLOCKING_PROGRESS_LIMIT, POLL_WAIT, Cluster, Limits, log, unexpected_response
from ._connection import Attempt, AttemptTimeout, Watchdog
from ._errors import Error
from ._stop import Stop, Stopped, uptime
from ._stream import Event, Stream, StreamEnded
from ._values import Item, parse_object, to_item, to_key

_RESYNC_DELAY = 0.1  # delay before rereading all keys after a too_old error
_MAX_POLLED_ROUND = 1.0  # after this long, a round's pages come from a stream, which sends them all from one state
_WARNING_INTERVAL = 10.0  # how long a round lasts before it is logged, and how often the warning repeats

# A new stream may stay silent for this long and a few round trips. Nodes send the first event immediately, and
# behind a proxy that buffers, the watch stalls for this long.
_MIN_FIRST_EVENT_LIMIT = 0.5
_MAX_SILENCE = POLL_WAIT + BLOCKING_PROGRESS_LIMIT  # after the first event; heartbeats come every 3 s
_MAX_UNREAD_TIME = 1.0  # how long a stream may go unread before its events are not worth reading
_MAX_SKIPPING = 0.1  # how long a feed skips queued states before it gives up on their stream

# After a slow turn, it takes this many quick ones in a row to return to a stream. A pause does not count, or each
# burst of changes would cost a connection.
_CALM_ROUNDS = 8

# Leaving a stream costs its connection, so a feed opens at most one per interval. After failures, it polls for
# four times as long each time.
_STREAM_INTERVAL = 1.0
_MAX_STREAM_INTERVAL = 60.0 - 2 * POLL_WAIT

# A heartbeat's time is measured by the server's clock, from the start of the stream. To allow for a clock that runs
# fast, a little is taken off, and a stream is replaced after one to two times its minimum life.
_MAX_DRIFT = 0.001
_MIN_STREAM_LIFE = 300.0

_random = random.SystemRandom()  # leaves the application's seeded generator alone


class _UnusableStream(Exception):
    """A stream is garbled, or lags behind the cluster."""


@dataclasses.dataclass(slots=True)
class OpenStream:
    stream: Stream
    watchdog: Watchdog
    first_event_limit: float
    sent: float
    confirmed: float  # by the request itself, or by the last heartbeat
    expires: float
    answered: bool = False


@dataclasses.dataclass(slots=True)
class Round:
    """The pages that take a copy of a prefix from one consistent state to the next."""

    position: str  # where the next page starts
    stream: OpenStream | None  # has been read up to exactly that position, so it must be dropped with the round
    updates: dict[str, Item] = dataclasses.field(default_factory=dict)  # a deleted key has an etag of 0
    reset: bool = False  # the updates apply to an empty copy
    is_partial: bool = False  # the last page said that there is more
    is_complete: bool = False
    confirmed: float = -math.inf  # once complete, the state holds every write that was acknowledged before this time


class Feed:
    """Reads the rounds of a prefix. It holds neither a position nor a stream, so a round can be discarded."""

    def __init__(self, cluster: Cluster, prefix: bytes, stop: Stop):
        self._cluster = cluster
        self._prefix = prefix
        self._base_path = "/kv?consistency=linearizable&prefix=" + quote_plus(prefix)
        self._stop = stop

        self._prefers_poll = True  # the next request must be a poll
        self._polls_left = 0  # rounds with changes to go before the next stream
        self._last_heard = -math.inf  # when the last page or heartbeat arrived
        self._round_trip = 0.0  # of the last poll that did not wait
        self._behind_since: float | None = None  # when the first page after the last complete round arrived
        self._last_warning = 0.0

        self._stream_due = -math.inf
        self._stream_interval = _STREAM_INTERVAL
        self._streams_work = False  # the last stream delivered an event

    def poll_next(self, immediately: bool = False) -> None:
        """Makes the next request a poll, which keeps its connection. If immediately is set, it does not wait for a change."""
        self._prefers_poll = True
        if immediately:
            self._last_heard = -math.inf

    def keep_polling(self) -> None:
        """Makes the feed poll for the next few changes."""
        self._polls_left = _CALM_ROUNDS

    def read(self, pending: Round) -> Round | None:
        """Adds pages to a new round until it is complete, and returns it, or None once stop is set.

        A round that changes nothing confirms that the copy is still current.
        """
        if pending.stream and not self._can_resume(pending.stream):
            self._leave_stream(pending)

        try:
            while not pending.is_complete:
                self._stop.check()
                if pending.stream:
                    self._read_stream(pending, pending.stream)
                elif self._wants_stream(pending):
                    self._open_stream(pending)
                else:
                    self._poll(pending)
        except BaseException as error:
            self._leave_stream(pending)
            if isinstance(error, Stopped):
                return None
            raise

        if pending.updates and self._polls_left:
            self._polls_left -= 1
        return pending

    def _can_resume(self, source: OpenStream) -> bool:
        now = uptime()
        is_fresh = now - self._last_heard < _MAX_UNREAD_TIME and now < source.expires
        return is_fresh and source.stream.is_ours()

    def _wants_stream(self, pending: Round) -> bool:
        now = uptime()
        if self._prefers_poll:
            return False
        if not pending.is_partial:
            return not self._polls_left and now >= self._stream_due
        return now - (self._behind_since or now) > _MAX_POLLED_ROUND and (self._streams_work or now >= self._stream_due)

    def _path(self, position: str, wait: float) -> str:
        path = f"{self._base_path}&since={quote_plus(position)}"
        return f"{path}&wait={wait}s" if wait else path

    def _poll(self, pending: Round) -> None:
        """Reads one page, retrying through outages."""
        # Time without news counts towards the wait, so that the copy is confirmed as often as usual.
        wait = 0 if pending.is_partial else round(max(POLL_WAIT - (uptime() - self._last_heard), 0), 1)
        limits = Limits(retry_forever=True, stop=self._stop, wait=wait)
        try:
            response = self._cluster.send(self._path(pending.position, wait), limits, None, {})
        except Error as error:
            if error.code != "too_old":
                raise
            pending.position = ""
            self.poll_next(immediately=True)
            self._stop.sleep(_RESYNC_DELAY)
            return

        if not wait:
            self._round_trip = uptime() - response.started
        if not self._add_polled(pending, response):
            raise unexpected_response(response)

    def _add_polled(self, pending: Round, response: Attempt) -> bool:
        """Adds the response to a poll to the round. Returns False if it is not a page."""
        page = parse_object(response.body)
        if response.status != 200 or "since" not in page:
            return False

        self._prefers_poll = False
        self._add_page(pending, {**page, "reset": not pending.position}, response.started)
        return True

    def _add_page(self, pending: Round, page: Mapping[str, Any], confirmed: float) -> None:
        if page.get("reset"):
            pending.updates, pending.reset = {}, True
        pending.updates.update((item.key, item) for item in map(to_item, page["items"]))
        pending.position, pending.confirmed = str(page["since"]), confirmed
        pending.is_partial, pending.is_complete = page["more"], not page["more"]

        now = self._last_heard = uptime()
        behind_since = self._behind_since
        if pending.is_complete:
            self._behind_since = None
        elif behind_since is None:
            self._behind_since = self._last_warning = now
        elif now - self._last_warning >= _WARNING_INTERVAL:
            self._last_warning = now
            log.warning("the watch of %r has not caught up for %.0f s; the keys may be changing faster than it can read them",
                        to_key(self._prefix), now - behind_since)

    def _open_stream(self, pending: Round) -> None:
        """Makes one attempt at a stream. It reports no errors, because the next poll runs into any that last."""
        # Assume the worst until the first event, because the caller may interrupt the attempt.
        self._postpone_streams()
        self._streams_work, self._prefers_poll = False, True

        limit = min(_MIN_FIRST_EVENT_LIMIT + 4 * self._round_trip, _MAX_SILENCE)
        watchdog = Watchdog(limit, limit, math.inf, self._stop)
        response, stream = self._cluster.open_stream(self._path(pending.position, POLL_WAIT), watchdog)
        if not stream:
            self._add_polled(pending, response)  # a node that has no streams treats the request as a long poll
            return

        sent = response.started
        expires = sent + _random.uniform(_MIN_STREAM_LIFE, 2 * _MIN_STREAM_LIFE)
        pending.stream = OpenStream(stream, watchdog, limit, sent, sent, expires)
        self._read_stream(pending, pending.stream)

    def _read_stream(self, pending: Round, source: OpenStream) -> None:
        """Reads events until the round is complete and no newer ones are waiting, or the stream is of no more use."""
        skip_until = math.inf
        try:
            while event := source.stream.next_event(block=not pending.is_complete):
                self._add_event(pending, source, event)
                if pending.is_complete:
                    skip_until = min(skip_until, uptime() + _MAX_SKIPPING)
                    if uptime() > skip_until:
                        raise _UnusableStream
        except (AttemptTimeout, _UnusableStream) as error:
            if source.answered:
                self._postpone_streams()
                if isinstance(error, AttemptTimeout):
                    self._cluster.switch_from(source.stream.server)
            self._leave_stream(pending)
        except OSError as error:
            if source.answered and not isinstance(error, StreamEnded):  # as when a node has lost touch
                self._cluster.switch_from(source.stream.server)
            self._leave_stream(pending)

    def _add_event(self, pending: Round, source: OpenStream, event: Event) -> None:
        if not event.data or event.name not in ("", "heartbeat"):
            return  # a comment, or an event of a later version
        fields = parse_object(event.data)
        if not event.id or ("confirmed_ms" if event.name else "since") not in fields:
            raise _UnusableStream

        if not source.answered:
            source.answered = True
            source.watchdog.set_progress_limit(_MAX_SILENCE)
            self._streams_work, self._prefers_poll = True, False
            self._stream_due = source.sent + _STREAM_INTERVAL
            self._stream_interval = max(self._stream_interval / 4, _STREAM_INTERVAL)  # undoes _open_stream's pessimism

        if not event.name:
            self._add_page(pending, fields, source.confirmed)
        elif not pending.is_partial:  # otherwise, it says nothing about the state that the caller has
            self._confirm(source, fields["confirmed_ms"] / 1000)
            self._add_page(pending, {"items": (), "since": event.id, "more": False}, source.confirmed)

    def _confirm(self, source: OpenStream, elapsed: float) -> None:
        """Records a heartbeat, for which the node asked the leader the given time after the stream's request."""
        confirmed = source.sent + elapsed * (1 - _MAX_DRIFT)
        if not 0 <= uptime() - confirmed <= POLL_WAIT + source.first_event_limit:
            raise _UnusableStream  # either a clock has jumped, or the events are queueing up on their way
        source.confirmed = max(source.confirmed, confirmed)
        if elapsed > _MAX_STREAM_INTERVAL:
            self._stream_interval = _STREAM_INTERVAL

    def _postpone_streams(self) -> None:
        self._stream_interval = min(4 * self._stream_interval, _MAX_STREAM_INTERVAL)
        self._stream_due = uptime() + self._stream_interval * _random.uniform(0.5, 1)

    def _leave_stream(self, pending: Round) -> None:
        if pending.stream:
            pending.stream.stream.close()
            pending.stream = None
            self._prefers_poll = True
