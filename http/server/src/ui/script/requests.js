// Talks to the agent, and says when the page may be out of date. `live.rs` describes the request that waits, and the probe.

/** Time after which a request is given up. The agent answers a waiting request after 20 s if nothing has changed. */
const ANSWER_TIMEOUT_MS = 30_000;
/** Time between two probes, and time for the answer to one. A hung agent shows after their sum at the latest. */
const PROBE_INTERVAL_MS = 3000;
const PROBE_TIMEOUT_MS = 5000;
const RETRY_MS = 2000;
/** Shortest time between two requests that wait. */
const PAUSE_MS = 200;

/** What this tab shows, in the agent's words. An empty string if the tab needs the whole page. */
let cursor = root.dataset.cursor ?? "";
/** @type {AbortController | undefined} The request that waits for changes. */
let following;
/** @type {AbortController | undefined} The request for another page. */
let loading;
/** The time of the agent's last answer. */
let answered = new Date();

/** @param {number} milliseconds */
function sleep(milliseconds) {
  return new Promise((resolve) => setTimeout(resolve, milliseconds));
}

/**
 * Returns a signal that aborts with `signal`, or when the agent takes too long. Browsers before 2024 lack `AbortSignal.any`.
 * @param {AbortSignal} signal
 */
function withTimeout(signal) {
  const both = new AbortController();
  const abort = () => both.abort(signal.reason);
  if (signal.aborted) abort();
  signal.addEventListener("abort", abort);
  setTimeout(() => {
    signal.removeEventListener("abort", abort);
    both.abort(new DOMException("the agent is not responding", "TimeoutError"));
  }, ANSWER_TIMEOUT_MS);
  return both.signal;
}

/**
 * Asks the agent for a page. Returns none if nothing has changed, and throws if the answer is no page.
 * @param {string} url
 * @param {AbortSignal} signal
 * @param {{token?: string, seen?: string, fields?: URLSearchParams}} options
 */
async function request(url, signal, { token = ownToken, seen, fields }) {
  const headers = new Headers();
  if (token) headers.set("X-Consul-Token", token);
  if (seen) headers.set("X-Lictor-Seen", seen);
  const response = await fetch(url, {
    method: fields ? "POST" : "GET",
    body: fields,
    headers,
    // Else tabs with the same URL would wait for each other's answers.
    cache: "no-store",
    signal: withTimeout(signal),
  });
  const text = await response.text();
  if (response.status === 204) return { response };
  const isHtml = response.headers.get("Content-Type")?.startsWith("text/html");
  const page = isHtml ? new DOMParser().parseFromString(text, "text/html") : undefined;
  // A proxy may answer in the agent's place.
  if (!page?.documentElement.dataset.cursor) throw new RangeError(isHtml ? `status ${response.status}` : text.slice(0, 300));
  return { response, page };
}

/** Keeps one request waiting for changes, unless the tab is hidden or another page is on its way. */
async function follow() {
  following?.abort();
  if (document.hidden || loading) return;
  const { signal } = (following = new AbortController());
  while (!signal.aborted) {
    let pause = PAUSE_MS;
    try {
      const { page } = await request(here(), signal, { seen: cursor });
      if (signal.aborted) return;
      setOffline(false);
      if (page) update(page);
      showLocalTimes(document);
    } catch {
      if (signal.aborted) return;
      setOffline(true);
      pause = RETRY_MS;
    }
    await sleep(pause);
  }
}

/** Updates the whole page at once, or as soon as the agent responds. */
function refresh() {
  cursor = "";
  follow();
}

/** Probes the agent while the tab is visible. A waiting request cannot tell a hung agent from a cluster without changes. */
async function probe() {
  for (;;) {
    await sleep(PROBE_INTERVAL_MS);
    if (document.hidden || root.classList.contains("offline")) continue;
    try {
      await fetch(`${base}probe.txt`, { cache: "no-store", signal: AbortSignal.timeout(PROBE_TIMEOUT_MS) });
      if (!root.classList.contains("offline")) answered = new Date();
    } catch {
      setOffline(true);
      follow();
    }
  }
}

/** Says that the page may be out of date, or removes the warning. The next request then gets the whole page. @param {boolean} isOffline */
function setOffline(isOffline) {
  if (isOffline) cursor = "";
  else answered = new Date();
  if (root.classList.contains("offline") === isOffline) return;
  root.classList.toggle("offline", isOffline);
  const text = `Reconnecting: the agent has not responded since ${localTime(answered)}. This page may be out of date.`;
  say(part("connection"), "banner warn", isOffline ? text : "");
}

/**
 * Fetches a page in place of any other request, and hands it to `show`. Returns the reason if that fails.
 * @param {string} url
 * @param {{token?: string, fields?: URLSearchParams}} options
 * @param {(page: Document, response: Response) => void} show
 */
async function load(url, options, show) {
  following?.abort();
  loading?.abort();
  const own = (loading = new AbortController());
  root.classList.add("loading");
  try {
    const { page, response } = await request(url, own.signal, options);
    if (own.signal.aborted || !page) return "";
    show(page, response);
    return "";
  } catch (error) {
    if (own.signal.aborted) return "";
    return error instanceof RangeError ? error.message : "the agent is not responding";
  } finally {
    if (loading === own) {
      loading = undefined;
      root.classList.remove("loading", "pending");
      follow();
    }
  }
}
