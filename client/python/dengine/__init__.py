"""A client for dengine: keys, transactions, watches, locks and registrations.

    db = dengine.Client("lb1:8080,lb2:8080")
    db.put("colour", "blue")
    print(db.add("visits"))
    with db.lock("report") as lock:
        db.txn([{"put": "report/last", "value": "today"}], lock.check)

Create a single Client for your application. It can be shared by threads and forked processes.

Keys and values can be str or bytes. Values are returned as bytes in Item.value and as str in Item.text.
Durations are given in seconds or as a datetime.timedelta.

After a network error or a status such as 429 or 503, the client retries the request at the next address. A
write is executed only once, no matter how often it is retried. Callers therefore see no error when the
leader dies, and do not need their own retry logic. When the client's timeout expires, a call raises
Unavailable, or its subclass OutcomeUnknown if a write may have been executed. Calls that block by design
keep retrying through outages, and log a warning to the "dengine" logger if an outage persists.

The package requires Python 3.15 or later and depends only on the standard library. For asyncio, use
dengine.aio.Client. See the README for notes on threads and forking.
"""

from ._client import Client
from ._errors import ConditionFailed, Error, FailedCheck, LockHeld, LockLost, OutcomeUnknown, Unavailable
from ._lock import Lock, Registration
from ._values import Item
from ._watch import Watch

__all__ = [
    "Client", "Item", "Watch", "Lock", "Registration",
    "Error", "ConditionFailed", "FailedCheck", "LockHeld", "LockLost", "Unavailable", "OutcomeUnknown",
]
