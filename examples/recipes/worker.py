"""A worker for a job queue. See docs/guides/recipes.md."""

import logging
import time

import dengine

db = dengine.Client()


def try_job(job: dengine.Item) -> None:
    try:
        with db.lock(job.key, wait=0) as lock:
            if db.get(job.key) != job:
                return  # another worker was faster
            print("encoding", job.text, flush=True)
            db.txn([{"delete": job.key}], lock.check, {"key": job.key, "etag": job.etag})
    except dengine.LockHeld:
        pass  # another worker has the job
    except dengine.ConditionFailed:
        logging.warning("%s was overwritten or its lock was lost; leaving it in the queue", job.key)
    except dengine.Unavailable:
        raise  # the loop below waits before it retries
    except Exception:
        logging.exception("%s failed; leaving it in the queue", job.key)


while True:
    try:
        for job in db.list("videos/"):
            try_job(job)
    except dengine.Error as error:
        logging.warning("retrying: %s", error)
    time.sleep(1)
