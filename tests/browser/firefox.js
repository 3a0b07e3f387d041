// Uses the web UI's main pages in Firefox, behind an HTTPS proxy with a path prefix, and during a partition between running
// servers. `.ci/firefox` runs this script as root in an empty network, with a temporary folder as HOME.
//
// The server s1, the proxy and Firefox share that network. The servers s2 and s3 are in a second one. The servers talk
// through 10.77.0.0/24, which the partition cuts. Firefox reaches s2 through 10.78.0.0/24, which stays intact.
//
// Usage: node firefox.js FIREFOX LICTOR
"use strict";

const assert = require("node:assert/strict");
const { execFileSync, spawn } = require("node:child_process");
const fs = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");
const puppeteer = require("puppeteer-core");

const [executablePath, lictor] = process.argv.slice(2);

const TIMEOUT_MS = 90_000;
const ROOT = "5e1f5e1f-0000-4000-8000-000000000001";
const PREFIX = "/tools/consul/";
const [NEAR, FAR] = ["127.0.0.1:8501", "10.78.0.2:8502"];
const [PROXIED, DIRECT] = [`https://ui.test:8445${PREFIX}dc1/`, `http://${FAR}${PREFIX}dc1/`];
const KEY = "config/production/payments-api-gateway/rate-limits.json";

/** The main pages, each with a text that the data of datacenter.js puts on it. */
const PAGES = {
  Overview: "Moving shards to a larger volume",
  Services: "payments-api-gateway",
  Nodes: "eu-central-1.compute.internal",
  Keys: "config/",
  Locks: "leader election",
  Servers: "s3",
  Activity: "Activity",
  Access: "Master Token",
};

/** Repeats `look` until it returns a true value. `describe` explains a failure. */
async function until(look, describe) {
  for (const end = Date.now() + TIMEOUT_MS; Date.now() < end; await sleep(200)) {
    if (await look().catch(() => false)) return;
  }
  assert.fail(await describe());
}

// The cluster

const run = (...line) => execFileSync(line[0], line.slice(1), { cwd: process.env.HOME });

function start(name, ...line) {
  const log = fs.openSync(`${process.env.HOME}/${name}.log`, "w");
  return spawn(line[0], line.slice(1), { cwd: process.env.HOME, stdio: ["ignore", log, log] });
}

async function api(address, method, path, body) {
  const response = await fetch(`http://${address}/v1/${path}`, { method, body, headers: { "X-Consul-Token": ROOT } });
  const text = await response.text();
  assert(response.ok, `${path}: ${text}`);
  return text;
}

/** Creates the second network. Returns the start of a command line that runs a program there. */
async function createNetwork() {
  const { pid } = start("network", "unshare", "--net", "sleep", "infinity");
  const isSeparate = async () => fs.readlinkSync(`/proc/${pid}/ns/net`) !== fs.readlinkSync("/proc/self/ns/net");
  await until(isSeparate, () => "the second network does not exist");
  const far = ["nsenter", `--target=${pid}`, "--net"];
  run("ip", "link", "add", "eth0", "type", "veth", "peer", "name", "eth0", "netns", String(pid));
  for (const [inside, host] of [[[], 1], [far, 2]]) {
    for (const network of ["10.77.0", "10.78.0"]) run(...inside, "ip", "address", "add", `${network}.${host}/24`, "dev", "eth0");
    for (const link of ["lo", "eth0"]) run(...inside, "ip", "link", "set", link, "up");
  }
  return far;
}

/** Starts the servers and the proxy, and fills the datacenter. Returns the process of s1. */
async function startCluster(far) {
  const acl = `acl { enabled = true default_policy = "deny" tokens { initial_management = "${ROOT}" agent = "${ROOT}" } }`;
  const security = [`-hcl=${acl}`, `-encrypt=${String(run(lictor, "keygen")).trim()}`];
  const common = ["-server", "-bootstrap-expect=3", "-ui", `-ui-content-path=${PREFIX}`, "-dns-port=-1", "-serf-wan-port=-1", ...security];
  const server = (number, inside, bind, client) => {
    const ports = [`-http-port=850${number}`, `-server-port=830${number}`, `-serf-lan-port=840${number}`];
    const own = [`-node=s${number}`, `-data-dir=s${number}`, `-bind=${bind}`, `-client=${client}`, "-retry-join=10.77.0.1:8401"];
    return start(`s${number}`, ...inside, lictor, "agent", ...common, ...own, ...ports, "-retry-interval=1s");
  };
  const s1 = server(1, [], "10.77.0.1", "127.0.0.1");
  for (const number of [2, 3]) server(number, far, "10.77.0.2", "10.78.0.2");
  const log = () => fs.readFileSync(`${process.env.HOME}/s1.log`, "utf8");
  await until(async () => JSON.parse(await api(NEAR, "GET", "operator/autopilot/health")).FailureTolerance === 1, log);
  await until(async () => (await api(NEAR, "PUT", "history/prefix/config/"), true), log);
  run("node", `${__dirname}/datacenter.js`, NEAR, ROOT);

  run(lictor, "tls", "ca", "create");
  run(lictor, "tls", "cert", "create", "-server");
  start("proxies", "node", `${__dirname}/proxies.js`, "8501", "dc1-server-consul-0.pem", "dc1-server-consul-0-key.pem");
  await until(() => fetch("http://127.0.0.1:8080/page"), () => "the proxy does not listen");
  return s1;
}

function setCheck(address, status, output) {
  const check = { CheckID: "ready", Name: "ready", ServiceID: "ledger", Status: status, Output: output };
  const registration = { Node: "books", Address: "192.0.2.1", Service: { Service: "ledger" }, Checks: [check] };
  return api(address, "PUT", "catalog/register", JSON.stringify(registration));
}

// The browser

const scriptErrors = [];

class Tab {
  static async open(browser, url) {
    // A window of its own keeps each tab visible, so that it keeps updating.
    const page = await browser.newPage({ type: "window" });
    page.setDefaultTimeout(TIMEOUT_MS);
    page.on("pageerror", (error) => scriptErrors.push(String(error)));
    await page.goto(url);
    return Object.assign(new Tab(), { page });
  }

  text(selector) {
    return this.page.$eval(selector, (element) => (element.matches("textarea") ? element.value : element.innerText));
  }

  waitFor(selector, text) {
    const describe = async () => `${selector} lacks "${text}" on ${this.page.url()}:\n${await this.text("body")}`;
    return until(async () => (await this.text(selector)).includes(text), describe);
  }

  click(selector, options) {
    return this.page.locator(`${selector}:not([aria-disabled])`).click(options);
  }

  async type(selector, text) {
    await this.click(selector);
    await this.page.keyboard.type(text);
  }

  async go(path, heading) {
    await this.page.evaluate((url) => lictor.go(url), `${PREFIX}dc1/${path}`);
    await this.waitFor("h1", heading);
  }

  async signIn() {
    await this.type("#first-secret", `${ROOT}\n`);
    await this.waitFor("#token", "Master Token");
  }

  /** Opens each main page with its link, and calls `check` there. */
  async visitMainPages(check) {
    for (const [section, text] of Object.entries(PAGES)) {
      await this.page.locator(`#bar nav ::-p-text(${section})`).click();
      await this.waitFor("#bar nav [aria-current]", section);
      await check(text);
      assert(await this.page.evaluate("document.documentElement.scrollWidth <= innerWidth"), `${section} is too wide`);
    }
  }
}

// The steps, in order. Each gets `tab`, which reaches s1 through the proxy.

async function mainPagesShowTheDatacenter({ tab }) {
  await tab.signIn();
  await tab.visitMainPages((text) => tab.waitFor("main", text));
  await tab.waitFor("#banner", "All 3 servers are healthy.");
  await tab.go("services/payments-api-gateway", "payments-api-gateway");
  await tab.type("#filter [type=search]", "canary");
  await tab.waitFor(".chips [aria-current]", "All 2");
}

async function pageUpdatesAroundAnOpenPanel({ tab }) {
  await setCheck(NEAR, "passing", "");
  await tab.go("services/ledger", "ledger");
  await tab.click(".confirm summary");
  await tab.type("[name=reason]", "new ");
  await setCheck(NEAR, "critical", "the disk is full");
  await tab.waitFor(".lead", "0 of 1 instance");
  await tab.page.keyboard.type("disk\n");
  await tab.waitFor("#flash", "Maintenance has started.");
  await tab.waitFor(".instances", "new disk");
  await tab.click(".confirm summary");
  await tab.click(".confirm[open] button");
  await tab.waitFor("#flash", "Maintenance has ended.");
  await setCheck(NEAR, "passing", "");
  await tab.waitFor(".lead", "1 of 1 instance");
}

async function doubleClickDoesNotOverwriteAConflict({ tab }) {
  await tab.go(`kv/${KEY}/edit`, "rate-limits.json");
  await tab.type("#value", " ");
  await api(NEAR, "PUT", `kv/${KEY}`, "{}");
  await tab.waitFor("#outdated", "Someone else changed this key");
  await tab.click("#editor button.primary", { count: 2 });
  await tab.waitFor("#editor", "Their value was not overwritten");
  assert.equal(await api(NEAR, "GET", `kv/${KEY}?raw`), "{}");
  await tab.click("#editor button.primary");
  await tab.waitFor("#flash", "The key was saved.");
}

async function bothSidesOfAPartitionTellTheTruth({ tab, browser, far }) {
  const majority = await Tab.open(browser, `${DIRECT}servers`);
  await majority.signIn();
  await tab.go("services/ledger", "ledger");
  await tab.click(".confirm summary");

  const cut = (verb) => {
    run("ip", "route", verb, "blackhole", "10.77.0.2/32");
    run(...far, "ip", "route", verb, "blackhole", "10.77.0.1/32");
  };
  cut("add");
  await majority.waitFor("#banner", "1 of 3 servers is not healthy. Writes work");
  await majority.waitFor("tbody tr", "s1");
  await setCheck(FAR, "critical", "failed during the partition");
  await majority.go("services/ledger", "ledger");
  await majority.waitFor(".lead", "0 of 1 instance");

  // The isolated server cannot know of that failure, so its pages must not claim that anything is healthy.
  await tab.waitFor("#last-known", "Current health is unknown");
  await tab.visitMainPages(() => tab.waitFor(".banner.stopped", "Writes are"));
  await tab.go(`kv/${KEY}/edit`, "rate-limits.json");
  await tab.type("#value", " ");
  const draft = await tab.text("#value");
  await tab.click("#editor button.primary");
  await tab.waitFor("#editor", "Saving failed");
  assert.equal(await tab.text("#value"), draft);

  cut("delete");
  for (const side of [tab, majority]) await side.waitFor("#banner", "All 3 servers are healthy.");
  await tab.click("#editor button.primary");
  await tab.waitFor("#flash", "The key was saved.");
  await tab.go("services/ledger", "ledger");
  await tab.waitFor(".instances", "failed during the partition");
  await majority.page.close();
}

async function hungAgentShowsWithinTenSeconds({ tab, s1 }) {
  const stopped = Date.now();
  s1.kill("SIGSTOP");
  await tab.waitFor("#connection", "This page may be out of date");
  const waited = Date.now() - stopped;
  s1.kill("SIGCONT");
  assert(waited < 10_000, `the warning took ${waited} ms`);
  await until(async () => (await tab.text("#connection")) === "", () => "the warning stays");
}

async function signOutEndsAccessInEveryTab({ tab, browser }) {
  const second = await Tab.open(browser, `${PROXIED}services`);
  await second.waitFor("main", "payments-api-gateway");
  await second.click("#token");
  await second.click("#sign-out");
  await tab.waitFor("h1", "Sign in");
  await tab.page.reload();
  await tab.waitFor("h1", "Sign in");
  assert.equal(await tab.page.evaluate("lictor.token()"), "");
}

async function main() {
  assert.equal(run("ip", "route").length, 0, "this network has a way out");
  const far = await createNetwork();
  const s1 = await startCluster(far);
  const browser = await puppeteer.launch({
    browser: "firefox",
    executablePath,
    acceptInsecureCerts: true,
    defaultViewport: { width: 1280, height: 800 },
    extraPrefsFirefox: { "network.dns.localDomains": "ui.test" },
    timeout: TIMEOUT_MS,
  });
  const tab = await Tab.open(browser, `${PROXIED}overview`);
  for (const step of [
    mainPagesShowTheDatacenter,
    pageUpdatesAroundAnOpenPanel,
    doubleClickDoesNotOverwriteAConflict,
    bothSidesOfAPartitionTellTheTruth,
    hungAgentShowsWithinTenSeconds,
    signOutEndsAccessInEveryTab,
  ]) {
    await step({ tab, browser, far, s1 });
    assert.deepEqual(scriptErrors, []);
    console.log(`${step.name}: ok`);
  }
}

// The end of this process ends the others.
main().then(
  () => process.exit(0),
  (error) => {
    console.error(error);
    process.exit(1);
  },
);
