"""Uses the client from openapi-python-client. The argument is the balancer's URL."""

import io
import sys

from dengine_client import Client
from dengine_client.api.default import delete_key, get_key, get_keys, list_keys, put_key, run_batch, run_transaction, write_key
from dengine_client.models import Batch, BatchWrite, Check, Item, Keys, KeyValue, Operation, Transaction
from dengine_client.types import UNSET, File

KEY = "app/a b"
client = Client(base_url=sys.argv[1])


def show(label: str, items: list[Item]) -> None:
    print(label, *(f"-{i.key}" if i.found is False else f"{i.key or i.key_base64}={i.value or i.value_base64}" for i in items))


def compare_and_swap() -> None:
    put_key.sync(KEY, client=client, body=File(io.BytesIO(b"\x00\xff")))
    old = get_key.sync_detailed(KEY, client=client, raw=False)
    print("get", old.parsed.value_base64)

    write = KeyValue(key=KEY, value='{"value":"inner"}')
    write_key.sync(client=client, body=write, if_match=old.headers["ETag"])
    stale = write_key.sync_detailed(client=client, body=write, if_match=old.headers["ETag"])
    print("stale", stale.status_code.value, stale.parsed.error)
    print("get", get_key.sync(KEY, client=client).value)


def transaction() -> None:
    results = run_transaction.sync(client=client, body=Transaction(if_=[Check(key="app/bin", exists=False)], then=[
        Operation(delete_prefix="app/old/"),
        Operation(add="app/count", by=2),
        Operation(put="app/bin", value_base64="AP8="),
        Operation(put_base64="YXBwL/8=", value="odd"),
        Operation(delete="app/gone"),
        Operation(touch="app/lease", ttl="1h"),
    ])).results
    print(f"txn deleted={results[0].deleted} sum={results[1].value}")
    show("many", get_keys.sync(client=client, body=Keys(keys=["app/bin", "app/gone"]), partial=False).items)


def batch() -> None:
    results = run_batch.sync(client=client, failfast=False, body=Batch(writes=[
        BatchWrite(idempotency_key="1", put="app/batch/1", value_base64="/w=="),
        BatchWrite(idempotency_key="2", delete="app/spare"),
        BatchWrite(idempotency_key="3", then=[Operation(add="app/count", by=3)]),
        BatchWrite(idempotency_key="4", if_=[Check(key="app/bin", exists=False)]),
    ])).results
    print("batch", *(result.status for result in results))
    print(f"bodies sum={results[2].body.results[0].value}", results[3].body.error, results[3].body.failed[0].key)


def list_and_poll() -> None:
    cursor = UNSET
    while True:
        page = list_keys.sync(client=client, prefix="app/", limit=2, cursor=cursor, reverse=False)
        show("page", page.items)
        cursor = page.cursor
        if not cursor:
            break
    show("last", list_keys.sync(client=client, prefix="app/", limit=1, reverse=True).items)

    since = list_keys.sync(client=client, prefix="app/", since="").since
    delete_key.sync("app/bin", client=client)
    show("changes", list_keys.sync(client=client, prefix="app/", since=since, wait="5s").items)


compare_and_swap()
transaction()
batch()
list_and_poll()
