// Lists some keys, and then increments a counter and follows it until Ctrl-C.
// The optional argument is the pause between increments, in milliseconds.
import { setTimeout as sleep } from "node:timers/promises";
import { connect, follow, list, unwrap, update } from "./kv.js";

const db = connect(process.env.DENGINE_URL ?? "http://127.0.0.1:8080", process.env.DENGINE_TOKEN);
const pause = Number(process.argv[2] ?? 500);

const fruit = { apple: "red", banana: "yellow", lime: "green" };
const puts = Object.entries(fruit).map(([name, value]) => ({ put: `example/fruit/${name}`, value }));
unwrap(await db.POST("/kv/txn", { body: { then: puts } }));

for await (const item of list(db, "example/fruit/", 2)) {
  console.log(`listed ${item.key} = ${item.value}`);
}

async function printChanges(): Promise<void> {
  for await (const items of follow(db, "example/")) {
    console.log(`saw ${items.size} keys, counter = ${items.get("example/counter")?.value ?? 0}`);
  }
}

async function countUntilInterrupted(): Promise<void> {
  let interrupted = false;
  process.once("SIGINT", () => (interrupted = true));

  while (!interrupted) {
    const value = await update(db, "example/counter", (old = "0") => String(Number(old) + 1));
    console.log(`wrote ${value}`);
    await sleep(pause);
  }
}

await Promise.race([printChanges(), countUntilInterrupted()]);
process.stdout.write("", () => process.exit()); // flush the output, but don't wait for the long poll
