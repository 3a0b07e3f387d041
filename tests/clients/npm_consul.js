// Uses an agent with access control that is not bootstrapped yet, by npm's consul: node npm_consul.js PORT

const assert = require("node:assert/strict");
const Consul = require("consul");

const client = (token) => new Consul({ port: process.argv[2], defaults: { token } });
const denied = (call) => assert.rejects(call, { statusCode: 403 });

async function main() {
  const secret = (await client().acl.bootstrap()).SecretID;
  const root = client(secret);

  // The package has methods for the tokens of Consul 0.7 alone. All else goes through its plain requests.
  const headers = { "x-consul-token": secret };
  const put = async (path, body) => (await root._put({ path, body, headers, type: "json" })).body;
  await put("/acl/policy", { Name: "app", Rules: 'key_prefix "app/" { policy = "write" }' });
  const role = await put("/acl/role", { Name: "apps", Policies: [{ Name: "app" }] });
  const token = await put("/acl/token", { Roles: [{ ID: role.ID }] });
  const old = await root.acl.legacy.create({ rules: 'key "app/" { policy = "read" }' });
  assert(await client(token.SecretID).kv.set("app/a", "1"));
  assert.equal((await client(old.ID).kv.get("app/a")).Value, "1");
  await denied(client(old.ID).kv.set("app/a", "2"));
  await root._delete({ path: `/acl/role/${role.ID}`, headers });
  await denied(client(token.SecretID).kv.get("app/a"));

  // A lock, and a query that blocks until it is released.
  const [first, second] = [await root.session.create(), await root.session.create()];
  assert(await root.kv.set("lock", "", { acquire: first.ID }));
  assert(!(await root.kv.set("lock", "", { acquire: second.ID })));
  const blocked = root.kv.get({ key: "lock", index: (await root.kv.get("lock")).ModifyIndex });
  assert(await root.kv.set("lock", "", { release: first.ID }));
  assert(!(await blocked).Session);

  // Services, and a watch with a filter.
  const options = { service: "web", filter: "green in Service.Tags" };
  const watch = root.watch({ method: root.health.service, options });
  const found = new Promise((resolve, reject) => watch.on("change", (all) => all.length && resolve(all)).on("error", reject));
  for (const id of ["blue", "green"]) {
    await root.agent.service.register({ name: "web", id, tags: [id], check: { ttl: "1h" } });
  }
  assert.deepEqual((await found).map((instance) => instance.Service.ID), ["green"]);
  watch.end();
}

main();
