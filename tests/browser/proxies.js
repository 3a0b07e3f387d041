// Serves proxies to an agent on loopback, for tests/tests/e2e/ui_proxy.rs. Each proxy also has an empty page at /page,
// and a sign-in at /sign-in that redirects to the UI.
"use strict";

const { once } = require("node:events");
const fs = require("node:fs");
const http = require("node:http");
const https = require("node:https");

const [port, certificate, key] = process.argv.slice(2);
const tls = { cert: fs.readFileSync(certificate), key: fs.readFileSync(key) };

const PREFIX = "/tools/consul/";

const forward = (overrides, prefix = "/") => (request, response) => {
  if (request.url === "/page") return response.setHeader("content-type", "text/html").end("<title>Page</title>");
  if (request.url === "/sign-in") return response.writeHead(303, { location: `https://ui.test:8445${PREFIX}` }).end();
  if (!request.url.startsWith(prefix)) return response.writeHead(404).end();

  const headers = { ...request.headers, ...overrides };
  const upstream = http.request({ host: "127.0.0.1", port, method: request.method, path: request.url, headers });
  upstream.on("response", (answer) => answer.pipe(response.writeHead(answer.statusCode, answer.headers)));
  upstream.on("error", () => response.destroy());
  request.pipe(upstream);
};

const servers = [
  https.createServer(tls, forward({})).listen(8443, "127.0.0.1"),
  https.createServer(tls, forward({ host: "upstream" })).listen(8444, "127.0.0.1"),
  https.createServer(tls, forward({}, PREFIX)).listen(8445, "127.0.0.1"),
  http.createServer(forward({})).listen(8080, "127.0.0.1"),
];
Promise.all(servers.map((server) => once(server, "listening"))).then(() => console.log("listening"));
