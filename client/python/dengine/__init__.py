"""A client for dengine: keys, transactions, watches, locks and registrations.

    db = dengine.Client("lb1:8080,lb2:8080")
    db.put("colour", "blue")
    print(db.add("visits"))
    with db.lock("report") as lock:
        db.txn([{"put": "report/last", "value": "today"}], lock.check)

Make one Client for your program. Threads and forked processes may share it.

Keys and values are passed as str or bytes. A value comes back as bytes in Item.value, and as str in
Item.text. A duration is a number of seconds, or a datetime.timedelta.

After a network error, or a status such as 429 or 503, the client repeats a request at the next
address. A write is executed once, however often it is repeated. So the caller sees no error when the
leader dies, and needs no retries of its own. After the client's timeout, a call raises Unavailable,
or its subclass OutcomeUnknown if a write may have been executed. Calls that wait outlast outages, and
report a long one as a warning to the logger "dengine".

The package needs Python 3.9, and only the standard library. Its README has a whole web application,
and explains forks and asyncio.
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
