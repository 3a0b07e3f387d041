// Drives Chromium for tests/src/browser.rs, which sends a command in each line of JSON and reads a line in return.
"use strict";

const fs = require("node:fs");
const readline = require("node:readline");
const { chromium } = require("playwright-core");

const axe = fs.readFileSync(require.resolve("axe-core/axe.min.js"), "utf8");
const [executablePath, timeout] = process.argv.slice(2);

async function main() {
  const args = ["--disable-gpu", "--disable-quic", "--host-resolver-rules=MAP *.test 127.0.0.1"];
  const browser = await chromium.launch({ executablePath, args });
  const tabs = [];

  const commands = {
    async open(options) {
      const context = await browser.newContext({ locale: "en-GB", timezoneId: "UTC", ...options });
      context.setDefaultTimeout(Number(timeout));
      return commands.add(await context.newPage());
    },

    /** Opens a tab in the same browser profile as another one, without an opener. */
    openBeside: async (tab) => commands.add(await tabs[tab].page.context().newPage()),

    add(page) {
      const tab = { page, errors: [], requests: new Set() };
      tab.page.on("pageerror", (error) => tab.errors.push(String(error)));
      // An answer with a status of 400 or more is for the test to judge.
      const isError = (message) => message.type() === "error" && !message.text().startsWith("Failed to load resource");
      tab.page.on("console", (message) => isError(message) && tab.errors.push(message.text()));
      tab.page.on("request", (request) => tab.requests.add(request));
      tab.page.on("requestfinished", (request) => tab.requests.delete(request));
      tab.page.on("requestfailed", (request) => tab.requests.delete(request));
      return tabs.push(tab) - 1;
    },

    close(tab) {
      const context = tabs[tab].page.context();
      return context.pages().length > 1 ? tabs[tab].page.close() : context.close();
    },

    async page(tab, method, args) {
      const result = await tabs[tab].page[method](...args);
      // Handles, responses and images stay here.
      return typeof result !== "object" || [Object, Array].includes(result?.constructor) ? result : null;
    },

    errors: (tab) => tabs[tab].errors,

    requests: (tab) => [...tabs[tab].requests].map((request) => request.url()),

    async violations(tab) {
      await tabs[tab].page.evaluate(axe);
      const { violations } = await tabs[tab].page.evaluate("axe.run({ preload: false })");
      return violations.flatMap((rule) => rule.nodes.map((node) => `${rule.impact}: ${rule.id}: ${node.html}`));
    },
  };

  for await (const line of readline.createInterface({ input: process.stdin })) {
    const [name, ...args] = JSON.parse(line);
    try {
      console.log(JSON.stringify({ value: await commands[name](...args) }));
    } catch (error) {
      console.log(JSON.stringify({ error: String(error) }));
    }
  }
  await browser.close();
}

main();
