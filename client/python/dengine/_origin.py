"""Keeps a client from failing over into another cluster."""

from __future__ import annotations

from typing import NamedTuple

from ._connection import Attempt
from ._values import parse_object

WRONG_ORIGIN = "wrong_origin"
_ANY_ORIGIN = "*"  # asks a node for its origin without requiring a particular one

# These responses depend on the cluster's keys. Others, such as a stray node's 401 or 503, must not make the
# client forget its own cluster.
_DATA_STATUSES = (200, 304, 404, 412)


class Answerer(NamedTuple):
    """An address and the origin of the cluster there, which is empty if it is unknown."""

    url: str = ""
    origin: str = ""

    def required_at(self, url: str) -> str:
        """Returns the value of If-Dengine-Origin for a request to url."""
        return self.origin if self.origin and url != self.url else _ANY_ORIGIN


class OriginGuard:
    """Remembers which origin last answered, and at which address.

    Requests to any other address name that origin, and a node with a different one rejects them. See
    docs/internals/clients.md.
    """

    def __init__(self) -> None:
        self.last = Answerer()

    def check(self, known: Answerer, url: str, attempt: Attempt) -> Attempt:
        """Notes the response to a request that was sent while known was the last answerer, and returns it.

        A rejection for the wrong origin comes back as a 503, because it says only that this address is of no use.
        """
        if attempt.status == 400 and parse_object(attempt.body).get("error") == WRONG_ORIGIN:
            return attempt._replace(status=503)

        now = Answerer(url, attempt.headers.get("Dengine-Origin", ""))
        shows_data = attempt.status in _DATA_STATUSES and "Dengine-Index" in attempt.headers
        is_first = not known.url and now.origin
        # A late response may come from a cluster that has since been replaced.
        if (shows_data or is_first) and now != known and self.last is known:
            self.last = now
        return attempt
