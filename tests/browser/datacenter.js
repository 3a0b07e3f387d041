// Fills an agent with a realistic datacenter, for the web UI's browser tests and screenshots. It has 200 nodes with EC2
// host names, services with long names and Traefik's tags, keys, locks and a few failures. With a token, it also has
// policies, roles and tokens.
//
// Usage: node datacenter.js HOST:PORT [MANAGEMENT_TOKEN]
"use strict";

const { createHash } = require("node:crypto");

const [address, token] = process.argv.slice(2);

async function put(path, body = "") {
  const response = await fetch(`http://${address}/v1/${path}`, {
    method: "PUT",
    headers: token ? { "X-Consul-Token": token } : {},
    body: typeof body === "string" ? body : JSON.stringify(body, null, 2),
  });
  const text = await response.text();
  if (!response.ok) throw new Error(`${path}: status ${response.status}: ${text}`);
  return text && JSON.parse(text);
}

/** Sends a request for each item, several at a time. */
async function putAll(path, bodies) {
  for (let start = 0; start < bodies.length; start += 20) {
    await Promise.all(bodies.slice(start, start + 20).map((body) => put(path, body)));
  }
}

const hex = (text, length) => createHash("sha256").update(text).digest("hex").slice(0, length);

const NODES = Array.from({ length: 200 }, (_, number) => {
  const Address = `10.20.${number % 24}.${20 + number}`;
  return {
    Node: `ip-${Address.replaceAll(".", "-")}.eu-central-1.compute.internal`,
    Address,
    NodeMeta: {
      "availability-zone": `eu-central-1${"abc"[number % 3]}`,
      "instance-id": `i-0${hex(Address, 16)}`,
      "instance-type": number % 5 ? "m7g.xlarge" : "r7g.2xlarge",
    },
  };
});

const traefik = (name, path) => [
  "traefik.enable=true",
  `traefik.http.routers.${name}.rule=Host(\`shop.example.com\`) && PathPrefix(\`${path}\`)`,
  `traefik.http.routers.${name}.entrypoints=websecure`,
  `traefik.http.routers.${name}.tls.certresolver=letsencrypt`,
  `traefik.http.services.${name}.loadbalancer.healthcheck.path=/health`,
];

/** The services. Instances run on consecutive nodes, starting at `first`. */
const SERVICES = [
  { name: "payments-api-gateway", first: 0, count: 40, port: 8080, tags: traefik("payments-api-gateway", "/api/payments") },
  { name: "checkout", first: 5, count: 3, port: 8081, tags: traefik("checkout", "/checkout") },
  { name: "user-profile-service", first: 6, count: 12, port: 8082, tags: traefik("user-profile-service", "/api/users") },
  { name: "order-fulfilment-worker", first: 7, count: 6, port: 9100 },
  { name: "recommendation-engine-feature-store-replicator", first: 60, count: 4, port: 7000 },
  { name: "kafka-connect-s3-sink", first: 70, count: 3, port: 8083 },
  { name: "elasticsearch-product-catalog", first: 80, count: 3, port: 9200 },
  { name: "invoice-pdf-renderer", first: 90, count: 2, port: 3000 },
  { name: "inventory_reservation_scheduler", first: 100, count: 2, port: 8084 },
  { name: "redis", first: 110, count: 3, port: 6379 },
  { name: "postgres-orders-primary", first: 120, count: 1, port: 5432, isUnchecked: true },
];

/** Returns the registration of an instance. `check` overrides fields of its passing check. */
function instance(name, number, check = {}) {
  const { first, port, tags = [], isUnchecked } = SERVICES.find((service) => service.name === name);
  const node = NODES[first + number];
  const ID = `${name}-${hex(name + number, 8)}`;
  const isCanary = number % 20 === 19;
  const Service = { ID, Service: name, Port: port, Tags: ["prod", ...tags, ...(isCanary ? ["canary"] : [])] };
  Service.Meta = { version: isCanary ? "2.15.0-rc.1" : "2.14.3", commit: hex(name, 40) };
  const Output = `HTTP GET http://${node.Address}:${port}/health: 200 OK Output: {"status":"ok"}`;
  const passing = { CheckID: `service:${ID}`, Name: `Service '${name}' check`, ServiceID: ID, Status: "passing", Output };
  return { ...node, Service, Checks: isUnchecked ? [] : [{ ...passing, ...check }] };
}

async function fillCatalog() {
  const Check = { CheckID: "ec2-status", Name: "EC2 status checks", Status: "passing", Output: "2/2 checks passed" };
  await putAll("catalog/register", NODES.map((node) => ({ ...node, Check })));
  const instances = ({ name, count }) => Array.from({ length: count }, (_, number) => instance(name, number));
  await putAll("catalog/register", SERVICES.flatMap(instances));
  await put("catalog/register", { ...NODES[7], Check: { CheckID: "serfHealth", Name: "Serf Health Status", Status: "passing" } });
}

/** Adds a dead node and three unrelated failures: a service is down, one is degraded, and one has an instance in maintenance. */
async function addFailures() {
  const page = `<html>\n${"<p>The upstream server is unavailable.</p>\n".repeat(40)}</html>`;
  for (const number of [0, 1]) {
    const Output = `HTTP GET http://${NODES[90 + number].Address}:3000/health: 503 Service Unavailable Output: ${page}`;
    await put("catalog/register", instance("invoice-pdf-renderer", number, { Status: "critical", Output }));
  }

  const host = `${NODES[33].Address}:8080`;
  const Output = `Get "http://${host}/health": dial tcp ${host}: connect: connection refused`;
  await put("catalog/register", instance("payments-api-gateway", 33, { Status: "critical", Output }));

  const paused = instance("elasticsearch-product-catalog", 1);
  const maintenance = { Name: "Service Maintenance Mode", Status: "critical", Notes: "Moving shards to a larger volume" };
  paused.Checks.push({ ...maintenance, CheckID: `_service_maintenance:${paused.Service.ID}`, ServiceID: paused.Service.ID });
  await put("catalog/register", paused);

  const dead = { CheckID: "serfHealth", Name: "Serf Health Status", Status: "critical", Output: "Agent not live or unreachable" };
  await put("catalog/register", { ...NODES[7], Check: dead });
}

async function fillKeys() {
  const folder = "config/production/payments-api-gateway";
  await put("history/prefix/config/");
  for (const timeout of ["2s", "5s"]) await put(`kv/${folder}/rate-limits.json`, { requests_per_second: 1200, burst: 300, timeout });
  await put(`kv/${folder}/database-connection-url`, "postgres://orders.cluster-c9akciq32.eu-central-1.rds.example.com:5432/orders");
  await put(`kv/${folder}/feature_flags/enable_strong_customer_authentication`, "true");
  await put("kv/traefik/http/middlewares/secure-headers/headers/stsSeconds", "31536000");

  for (const [name, number] of [["inventory_reservation_scheduler", 100], ["kafka-connect-s3-sink", 70]]) {
    const { Node } = NODES[number];
    const { ID } = await put("session/create", { Name: `${name} leader election`, Node, Checks: ["ec2-status"] });
    await put(`kv/service/${name}/leader?acquire=${ID}`, Node);
  }
}

async function fillAccessControl() {
  const policies = {
    "traefik-catalog-discovery": 'service_prefix "" { policy = "read" }\nnode_prefix "" { policy = "read" }',
    "payments-api-gateway-configuration-read": 'key_prefix "config/production/payments-api-gateway/" { policy = "read" }',
    "prometheus-agent-metrics": 'agent_prefix "" { policy = "read" }',
  };
  for (const [Name, Rules] of Object.entries(policies)) {
    await put("acl/policy", { Name, Rules, Description: "Managed by Terraform in platform/consul-access. Do not edit by hand." });
  }

  const named = (...names) => names.map((Name) => ({ Name }));
  const services = (...names) => ({ ServiceIdentities: names.map((ServiceName) => ({ ServiceName })) });
  await put("acl/role", { Name: "platform-on-call-engineers", Policies: named(...Object.keys(policies)) });
  await put("acl/role", { Name: "order-processing-workloads", ...services("checkout", "order-fulfilment-worker") });
  await putAll("acl/token", [
    ...NODES.slice(0, 6).map(({ Node }) => ({
      Description: `Agent token for ${Node}`,
      NodeIdentities: [{ NodeName: Node, Datacenter: "dc1" }],
    })),
    { Description: "Traefik ingress", Policies: named("traefik-catalog-discovery") },
    { Description: "On-call dashboard", Roles: named("platform-on-call-engineers"), ExpirationTTL: "8h" },
    {
      Description: "Deployment of payments-api-gateway",
      Policies: named("payments-api-gateway-configuration-read"),
      ...services("payments-api-gateway"),
    },
  ]);
}

async function main() {
  await fillCatalog();
  await fillKeys();
  if (token) await fillAccessControl();
  await addFailures();
}

main();
