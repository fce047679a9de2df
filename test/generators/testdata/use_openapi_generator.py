"""Uses the client from openapi-generator's "python". The argument is the balancer's URL."""

import sys

from openapi_client import (
    ApiClient, ApiException, Batch, BatchWrite, Check, Configuration, DefaultApi, Item, Keys, KeyValue, Operation, Transaction,
)

KEY = "app/a b"
api = DefaultApi(ApiClient(Configuration(host=sys.argv[1])))


def show(label: str, items: list[Item]) -> None:
    print(label, *(f"-{i.key}" if i.found is False else f"{i.key or i.key_base64}={i.value or i.value_base64}" for i in items))


def compare_and_swap() -> None:
    api.put_key(KEY, body=b"\x00\xff")
    old = api.get_key_with_http_info(KEY, raw=False)
    print("get", old.data.value_base64)

    write = KeyValue(key=KEY, value='{"value":"inner"}')
    api.write_key(write, if_match=old.headers["Etag"])
    try:
        api.write_key(write, if_match=old.headers["Etag"])
    except ApiException as error:
        print("stale", error.status, error.data.error)
    print("get", api.get_key(KEY).value)


def transaction() -> None:
    results = api.run_transaction(Transaction(var_if=[Check(key="app/bin", exists=False)], then=[
        Operation(delete_prefix="app/old/"),
        Operation(add="app/count", by=2),
        Operation(put="app/bin", value_base64="AP8="),
        Operation(put_base64="YXBwL/8=", value="odd"),
        Operation(delete="app/gone"),
        Operation(touch="app/lease", ttl="1h"),
    ])).results
    print(f"txn deleted={results[0].deleted} sum={results[1].value}")
    show("many", api.get_keys(Keys(keys=["app/bin", "app/gone"]), partial=False).items)


def batch() -> None:
    results = api.run_batch(Batch(writes=[
        BatchWrite(idempotency_key="1", put="app/batch/1", value_base64="/w=="),
        BatchWrite(idempotency_key="2", delete="app/spare"),
        BatchWrite(idempotency_key="3", then=[Operation(add="app/count", by=3)]),
        BatchWrite(idempotency_key="4", var_if=[Check(key="app/bin", exists=False)]),
    ]), failfast=False).results
    print("batch", *(result.status for result in results))
    print(f"bodies sum={results[2].body.results[0].value}", results[3].body.error, results[3].body.failed[0].key)


def list_and_poll() -> None:
    cursor = None
    while True:
        page = api.list_keys(prefix="app/", limit=2, cursor=cursor, reverse=False)
        show("page", page.items)
        cursor = page.cursor
        if not cursor:
            break
    show("last", api.list_keys(prefix="app/", limit=1, reverse=True).items)

    since = api.list_keys(prefix="app/", since="").since
    api.delete_key("app/bin")
    show("changes", api.list_keys(prefix="app/", since=since, wait="5s").items)


compare_and_swap()
transaction()
batch()
list_and_poll()
