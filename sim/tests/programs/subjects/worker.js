// A worker on npm's `consul` that leads, counts and watches: node worker.js BUG [LOCK_DELAY]
// BUG is the name of the rule that the worker breaks, or `none`.

const Consul = require("consul");
const { setTimeout: sleep } = require("node:timers/promises");

const [bug, lockDelay = "15"] = process.argv.slice(2);
const [host, port] = process.env.CONSUL_HTTP_ADDR.split(":");
const client = new Consul({ host, port, defaults: { timeout: 3000 } });
const LOCK = "job/leader";

/** Watches with the library's own loop, which handles errors and indexes correctly. */
function watchWithLibrary() {
  client.watch({ method: client.kv.get, options: { key: "config", timeout: 40000 } }).on("error", () => {});
}

async function watchByHand() {
  for (let index = 0; ; ) {
    const response = await fetch(`http://${host}:${port}/v1/kv/config?wait=30s&index=${index}`).catch(() => undefined);
    await response?.arrayBuffer().catch(() => {});
    if (response && [200, 404].includes(response.status)) {
      const latest = Number(response.headers.get("x-consul-index"));
      index = bug === "stuck-watch" ? Math.max(index, latest, 1) : latest;
    } else {
      await sleep(1000);
    }
  }
}

async function count() {
  console.log("acting");
  const entry = (await client.kv.get("counter")) ?? { Value: "0", ModifyIndex: 0 };
  const condition = bug === "unfenced-write" ? {} : { cas: entry.ModifyIndex };
  await client.kv.set({ key: "counter", value: String(Number(entry.Value) + 1), ...condition });
}

async function work() {
  const create = async () => (await client.session.create({ ttl: "10s", lockdelay: `${lockDelay}s` })).ID;
  let session;
  let isLeader = false;
  for (; ; await sleep(500)) {
    try {
      session ??= await create();
      await client.session.renew(session).catch(async (error) => {
        if (error.statusCode !== 404) throw error;
        session = await create();
      });
      const holder = (await client.kv.get(LOCK))?.Session;
      // The first case trusts only the response to its own request, which may be lost.
      if (bug === "abandoned-lock") isLeader &&= holder === session;
      else if (bug !== "two-leaders" || !isLeader) isLeader = holder === session;
      if (!holder && !isLeader) isLeader = await client.kv.set({ key: LOCK, value: "", acquire: session });
      if (isLeader) await count();
    } catch (error) {
      if (bug === "gave-up" && error.statusCode) throw error;
    }
  }
}

if (bug === "stuck-watch" || bug === "busy-loop") watchByHand();
else watchWithLibrary();
work();
