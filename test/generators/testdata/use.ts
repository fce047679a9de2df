// Uses the client from openapi-generator's "typescript-fetch". The argument is the balancer's URL.
import { Configuration, DefaultApi, type Item, ProblemFromJSON, ResponseError } from "./client";

declare const process: { argv: string[] };

const key = "app/a b";
const prefix = "app/";
const api = new DefaultApi(new Configuration({ basePath: process.argv[2] }));

function show(label: string, items: Item[] = []): void {
  const format = (i: Item) => (i.found === false ? `-${i.key}` : `${i.key ?? i.keyBase64}=${i.value ?? i.valueBase64}`);
  console.log(label, ...items.map(format));
}

async function compareAndSwap(): Promise<void> {
  await api.putKey({ key, body: new Blob([new Uint8Array([0, 0xff])]) });
  const old = await api.getKeyRaw({ key, raw: false });
  console.log("get", (await old.value()).valueBase64);

  const write = { keyValue: { key, value: '{"value":"inner"}' }, ifMatch: old.raw.headers.get("ETag")! };
  await api.writeKey(write);
  await api.writeKey(write).catch(async ({ response }: ResponseError) => {
    console.log(`stale ${response.status}`, ProblemFromJSON(await response.json()).error);
  });
  console.log("get", (await api.getKey({ key })).value);
}

async function transaction(): Promise<void> {
  const { results } = await api.runTransaction({
    transaction: {
      _if: [{ key: "app/bin", _exists: false }],
      then: [
        { deletePrefix: "app/old/" },
        { add: "app/count", by: 2 },
        { put: "app/bin", valueBase64: "AP8=" },
        { putBase64: "YXBwL/8=", value: "odd" },
        { _delete: "app/gone" },
        { touch: "app/lease", ttl: "1h" },
      ],
    },
  });
  console.log(`txn deleted=${results[0].deleted} sum=${results[1].value}`);
  show("many", (await api.getKeys({ keys: { keys: ["app/bin", "app/gone"] }, partial: false })).items);
}

async function batch(): Promise<void> {
  const writes = [
    { idempotencyKey: "1", put: "app/batch/1", valueBase64: "/w==" },
    { idempotencyKey: "2", _delete: "app/spare" },
    { idempotencyKey: "3", then: [{ add: "app/count", by: 3 }] },
    { idempotencyKey: "4", _if: [{ key: "app/bin", _exists: false }] },
  ];
  const { results } = await api.runBatch({ batch: { writes }, failfast: false });
  console.log("batch", results.map((result) => result.status).join(" "));
  console.log(`bodies sum=${results[2].body?.results?.[0].value}`, results[3].body?.error, results[3].body?.failed?.[0].key);
}

async function listAndPoll(): Promise<void> {
  let cursor: string | undefined;
  do {
    const page = await api.listKeys({ prefix, limit: 2, cursor, reverse: false });
    show("page", page.items);
    cursor = page.cursor;
  } while (cursor);
  show("last", (await api.listKeys({ prefix, limit: 1, reverse: true })).items);

  const { since } = await api.listKeys({ prefix, since: "" });
  await api.deleteKey({ key: "app/bin" });
  show("changes", (await api.listKeys({ prefix, since, wait: "5s" })).items);
}

compareAndSwap().then(transaction).then(batch).then(listAndPoll);
