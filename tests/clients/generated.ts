// Does ordinary jobs with OpenAPI Generator's typescript-fetch client, which is in `lictor/`: generated.js URL TOKEN

import assert from "node:assert/strict";
import { setTimeout } from "node:timers/promises";
import { AccessControlApi, Configuration, EventsApi, KeysApi, ResponseError, SessionsApi } from "./lictor";
import type { Entry, WriteKeyRequest } from "./lictor";

const [basePath, accessToken] = process.argv.slice(2);
const configuration = new Configuration({ basePath, accessToken });
const keys = new KeysApi(configuration);

function write(key: string, value: string, options: Partial<WriteKeyRequest> = {}): Promise<boolean> {
  return keys.writeKey({ key, body: new Blob([value]), ...options });
}

async function read(key: string): Promise<Entry> {
  const [entry] = await keys.readKey({ key });
  assert(typeof entry !== "string");
  return entry;
}

async function checkAndSet() {
  assert.equal(await write("app/counter", "1", { cas: 0 }), true);
  const cas = (await read("app/counter")).modifyIndex;
  assert.equal(await write("app/counter", "2", { cas }), true);
  assert.equal(await write("app/counter", "3", { cas }), false);
  assert.equal((await read("app/counter")).value, btoa("2"));
  assert.deepEqual(await keys.readKey({ key: "app/", keys: "true" }), ["app/counter"]);
}

async function lock() {
  const sessions = new SessionsApi(configuration);
  const create = async () => (await sessions.createSession({ sessionDefinition: { tTL: "60s" } })).iD;
  const holder = await create();
  const flags = "3304740253564472344";
  assert.equal(await write("job/.lock", "", { flags, acquire: holder }), true);
  assert.equal(await write("job/.lock", "", { flags, acquire: await create() }), false);
  assert.equal((await read("job/.lock")).session, holder);
  // The parsed flags are rounded, so compare the response's text.
  const { raw } = await keys.readKeyRaw({ key: "job/.lock" });
  assert((await raw.text()).includes(flags));
  assert.equal(await write("job/.lock", "", { flags, release: holder }), true);
}

async function watchEvents() {
  const events = new EventsApi(configuration);
  const list = (index?: string) => events.listEventsRaw({ index, wait: "30s" });
  let response = await list();
  // From the second round on, the index is a hash that does not fit a double.
  for (let round = 0; round < 3; round++) {
    const watch = list(response.raw.headers.get("X-Consul-Index")!);
    assert.equal(await Promise.race([watch, setTimeout(300, "blocked")]), "blocked");
    const fired = await events.fireEvent({ name: "deploy" });
    response = await watch;
    assert.equal((await response.value()).at(-1)?.iD, fired.iD);
  }
}

async function writeTokenBack() {
  const acl = new AccessControlApi(configuration);
  const accessor = (await acl.createToken({ tokenDefinition: { expirationTTL: "1h" } })).accessorID;
  const token = await acl.readToken({ accessor });
  const updated = await acl.updateToken({ accessor, tokenDefinition: { ...token, description: "new" } });
  assert.equal(updated.description, "new");
  assert.deepEqual(updated.expirationTime, token.expirationTime);

  const expirationTime = new Date(token.expirationTime!.getTime() + 1000);
  await assert.rejects(acl.updateToken({ accessor, tokenDefinition: { ...token, expirationTime } }), ResponseError);
}

// An unhandled rejection ends Node.js with status 1.
checkAndSet().then(lock).then(watchEvents).then(writeTokenBack);
