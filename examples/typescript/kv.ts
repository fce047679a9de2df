// Three common tasks, using types generated from the OpenAPI description. Nothing here retries
// after an error, because the balancer hides failovers.
import createClient, { type Client } from "openapi-fetch";
import type { components, paths } from "./dengine.js";

export type DB = Client<paths, "application/json">;
export type Item = components["schemas"]["Item"];
type Problem = components["schemas"]["Problem"];

export function connect(baseUrl: string, token?: string): DB {
  return createClient({ baseUrl, headers: token ? { Authorization: `Bearer ${token}` } : {} });
}

/** Returns the body of a successful response, and throws for any other. */
export function unwrap<T>({ data, error, response }: { data?: T; error?: Problem; response: Response }): T {
  if (data === undefined) {
    throw new Error(`dengine responded with ${response.status}: ${error?.message ?? response.statusText}`);
  }
  return data;
}

/** Yields every key with the prefix, fetching `limit` keys at a time. */
export async function* list(db: DB, prefix: string, limit: number = 100): AsyncGenerator<Item> {
  let cursor: string | undefined;
  do {
    const page = unwrap(await db.GET("/kv", { params: { query: { prefix, limit, cursor } } }));
    yield* page.items ?? [];
    cursor = page.cursor;
  } while (cursor);
}

/** Replaces a key's text using compare-and-swap, and returns the new text. `change` may run more than once. */
export async function update(db: DB, key: string, change: (old?: string) => string): Promise<string> {
  for (;;) {
    const [old] = unwrap(await db.POST("/kv/get", { body: { keys: [key] } })).items;
    if (old?.value_base64 !== undefined) {
      throw new Error(`the value of ${key} is not text`);
    }

    const value = change(old?.value);
    const header = old?.found ? { "If-Match": old.etag } : { "If-None-Match": "*" };
    const result = await db.POST("/kv", { params: { header }, body: { key, value } });
    if (result.response.status !== 412) { // 412 means that someone else wrote first
      unwrap(result);
      return value;
    }
  }
}

/** Yields all keys with the prefix, first immediately and then after every change. It skips binary keys. */
export async function* follow(db: DB, prefix: string): AsyncGenerator<Map<string, Item>> {
  const copy = new Map<string, Item>();
  let since = "";
  let isStale = true; // the caller has not seen the current copy

  for (;;) {
    const wait = isStale ? undefined : "25s";
    const result = await db.GET("/kv", { params: { query: { prefix, since, wait } } });
    if (result.response.status === 410) { // the position is too old, so start over
      copy.clear();
      since = "";
      isStale = true;
      continue;
    }

    const page = unwrap(result);
    for (const item of page.items ?? []) {
      if (item.key === undefined) continue;
      if (item.found) copy.set(item.key, item);
      else copy.delete(item.key);
      isStale = true;
    }
    since = page.since ?? "";

    if (isStale && !page.more) { // the copy is consistent only after the last page
      yield new Map(copy);
      isStale = false;
    }
  }
}
