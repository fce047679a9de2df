"""A daily job that runs on only one of several hosts. See docs/guides/recipes.md."""

import sys
import time

import dengine

db = dengine.Client()
today = time.strftime("%F", time.gmtime())
try:
    with db.lock("report", wait=3600) as lock:
        last = db.get("report/last")
        if last is None or last.text != today:
            print("writing the report")
            db.txn([{"put": "report/last", "value": today}], lock.check)
except dengine.Error as error:
    sys.exit(f"failed to write the report: {error}")
