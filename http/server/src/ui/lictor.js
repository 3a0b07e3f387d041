// The script of the web UI. The agent makes all HTML; this adds the token to requests, and keeps the page up to date.
// `live.rs` describes the request that waits, `frame.rs` the parts of a page.
"use strict";

(() => {
  const PARTS = ["bar", "banner", "flash", "main"];
  /** Time after which an agent counts as gone. It answers after 20 s if nothing has changed. */
  const ANSWER_TIMEOUT_MS = 30_000;
  const RETRY_MS = 2000;
  /** Shortest time between two requests that wait. */
  const PAUSE_MS = 200;
  /** Time without a keystroke after which a list is filtered. */
  const TYPING_MS = 150;

  /** Time for which a new tab waits for the token of another tab before it shows the page without one. */
  const SHARING_MS = 150;
  /** Time for which a page waits for handover.js. */
  const HANDOVER_TIMEOUT_MS = 1000;

  /** The path below which this tab reaches the UI, such as `/ui/`. */
  const base = new URL(".", /** @type {HTMLScriptElement} */ (document.currentScript).src).pathname;
  /** Connects the tabs of this origin and path. A proxy may serve another cluster at another path, which must not get the token. */
  const tabs = new BroadcastChannel(`lictor ${base}`);
  const root = document.documentElement;
  /** What this tab shows, in the agent's words. */
  let cursor = root.dataset.cursor ?? "";
  /** The URL of that page. */
  let shown = here();
  /** @type {AbortController | undefined} The request that waits for changes. */
  let following;
  /** @type {AbortController | undefined} The request for another page. */
  let loading;
  /** @type {Document | undefined} An update that waits until the editor has no draft. */
  let postponed;
  let typing = 0;
  /** The token exists only in memory. Browsers write `sessionStorage` to disk, and send cookies to every port of the agent's host. */
  let ownToken = takeStoredToken();
  /** @type {MessagePort | undefined} The connection to handover.js. */
  let handover;

  root.classList.add("script");
  // A browser loads a page without the token. That page stays hidden until it is clear that no tab has a token.
  root.classList.add("pending");

  /** Returns the URL without its fragment. */
  function here() {
    return location.pathname + location.search;
  }

  /** Removes and returns the token that Lictor 0.2 has left in this tab. */
  function takeStoredToken() {
    try {
      const token = sessionStorage.getItem("lictor.token") ?? "";
      sessionStorage.removeItem("lictor.token");
      return token;
    } catch {
      // The browser forbids storage.
      return "";
    }
  }

  /** Returns an element that every page has. @param {string} id */
  function part(id) {
    return /** @type {HTMLElement} */ (document.getElementById(id));
  }

  /** Shows a message in an element, or none. @param {string} id @param {string} classes @param {string} text */
  function say(id, classes, text) {
    if (part(id).textContent === text) return;
    const line = Object.assign(document.createElement("p"), { className: classes, textContent: text });
    part(id).replaceChildren(...(text ? [line] : []));
  }

  // Requests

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
   * @param {{token?: string, seen?: string, form?: URLSearchParams}} options
   */
  async function request(url, signal, { token = ownToken, seen, form }) {
    const headers = new Headers();
    if (token) headers.set("X-Consul-Token", token);
    if (seen !== undefined) headers.set("X-Lictor-Seen", seen);
    const response = await fetch(url, {
      method: form ? "POST" : "GET",
      body: form,
      headers,
      // Else tabs with the same URL would wait for each other's answers.
      cache: "no-store",
      signal: withTimeout(signal),
    });
    const text = await response.text();
    if (response.status === 204) return { url: response.url };
    const isHtml = response.headers.get("Content-Type")?.startsWith("text/html");
    const page = isHtml ? new DOMParser().parseFromString(text, "text/html") : undefined;
    // A proxy may answer in the agent's place.
    if (!page?.documentElement.dataset.cursor) throw new RangeError(isHtml ? `status ${response.status}` : text.slice(0, 300));
    return { url: response.url, page };
  }

  /** Keeps one request waiting for changes, unless the tab is hidden or another page is on its way. */
  async function follow() {
    following?.abort();
    if (document.hidden || loading) return;
    const { signal } = (following = new AbortController());
    while (!signal.aborted) {
      let pause = PAUSE_MS;
      try {
        // Whoever has seen nothing is answered at once.
        const { page } = await request(here(), signal, { seen: root.classList.contains("offline") ? "0" : cursor });
        if (signal.aborted) return;
        setOffline(false);
        if (page) update(page);
        showLocalTimes(document);
      } catch {
        if (signal.aborted) return;
        setOffline(true);
        pause = RETRY_MS;
      }
      await new Promise((resolve) => setTimeout(resolve, pause));
    }
  }

  /** The time of the agent's last answer. */
  let answered = new Date();

  /** @param {boolean} isOffline */
  function setOffline(isOffline) {
    if (!isOffline) answered = new Date();
    if (root.classList.contains("offline") === isOffline) return;
    root.classList.toggle("offline", isOffline);
    const text = `Reconnecting: the agent has not responded since ${localTime(answered)}. This page may be out of date.`;
    say("connection", "banner warn", isOffline ? text : "");
    if (!isOffline && !hasDraft()) say("flash", "", "");
  }

  /**
   * Fetches a page in place of any other request, and hands it to `show`. Returns the reason if there is none.
   * @param {string} url
   * @param {{token?: string, form?: URLSearchParams}} options
   * @param {(page: Document, url: URL) => void} show
   */
  async function load(url, options, show) {
    following?.abort();
    loading?.abort();
    const own = (loading = new AbortController());
    root.classList.add("loading");
    try {
      const answer = await request(url, own.signal, options);
      if (own.signal.aborted || !answer.page) return "";
      setOffline(false);
      show(answer.page, new URL(answer.url));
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

  /**
   * Goes to a page, or submits a form. One that is reached `inPlace` leaves the history and the focus alone.
   * @param {string} url
   * @param {{form?: URLSearchParams, inPlace?: boolean}} options
   */
  async function go(url, { form, inPlace = false } = {}) {
    clearTimeout(typing);
    const failure = await load(url, { form }, (page, reached) => {
      // The message that it stands for is shown once.
      const target = reached.pathname + reached.search.replace(/[?&]done=\w+$/, "");
      if (inPlace || target === here()) history.replaceState(null, "", target);
      else history.pushState(null, "", target);
      shown = target;
      postponed = undefined;
      apply(page, PARTS);
      for (const other of document.forms) if (!inPlace || !other.contains(document.activeElement)) other.reset();
      if (inPlace) return;
      for (const details of document.querySelectorAll("details")) details.open = false;
      scrollTo(0, 0);
      document.querySelector("h1")?.focus({ preventScroll: true });
    });
    if (failure) say("flash", "notice bad", `${form ? "The change could not be confirmed" : "The page could not be loaded"}: ${failure}.`);
  }

  // Changing the page

  /** Shows what has changed, but never touches a draft. @param {Document} page */
  function update(page) {
    if (!hasDraft() && document.querySelector("details.confirm[open]") && page.getElementById("main")) {
      // The subject of an open confirmation must not change under the pointer.
      postponed = page;
      return apply(page, ["bar", "banner"]);
    }
    if (!hasDraft()) {
      if (page.documentElement.dataset.version !== root.dataset.version) return location.reload();
      apply(page, PARTS);
      // A field that was typed in would keep its text, and be saved over a value that nobody has seen.
      return editor(document)?.reset();
    }
    if (page.getElementById("main")) {
      postponed = page;
      const [mine, theirs] = [document, page].map((one) => editor(one)?.querySelector("[name=index]")?.getAttribute("value"));
      const text = "Someone else changed this key while you were editing it. Saving will show both values without overwriting theirs.";
      if (theirs) say("outdated", "notice warn", theirs === mine ? "" : text);
    }
    apply(page, ["bar", "banner"]);
  }

  /** Takes over those of some parts that a page has. @param {Document} page @param {string[]} parts */
  function apply(page, parts) {
    cursor = page.documentElement.dataset.cursor ?? "";
    showLocalTimes(page);
    const focused = document.activeElement;
    for (const id of parts) {
      const fresh = page.getElementById(id);
      if (fresh) morph(part(id), fresh);
      if (fresh && id === "main") [document.title, postponed] = [page.title, undefined];
    }
    if (focused instanceof HTMLElement && focused !== document.activeElement) focused.focus({ preventScroll: true });
    document.dispatchEvent(new CustomEvent("lictor:updated"));
  }

  /** Returns what tells a node from its siblings, wherever it moves. @param {Node} node */
  function keyOf(node) {
    return node instanceof Element ? (node.getAttribute("data-key") ?? node.getAttribute("id")) : null;
  }

  /**
   * Makes a node like another one with few changes, so that focus, selection and what was unfolded stay.
   * @param {Node} old
   * @param {Node} fresh
   */
  function morph(old, fresh) {
    if (old.isEqualNode(fresh)) return;
    if (!(old instanceof Element && fresh instanceof Element)) {
      old.nodeValue = fresh.nodeValue;
      return;
    }
    for (const name of old.getAttributeNames()) if (name !== "open" && !fresh.hasAttribute(name)) old.removeAttribute(name);
    for (const { name, value } of fresh.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);

    const wanted = [...fresh.childNodes];
    const keys = new Set(wanted.map(keyOf));
    const keyed = new Map();
    for (const child of [...old.childNodes]) {
      if (keyOf(child) === null) continue;
      if (keys.has(keyOf(child))) keyed.set(keyOf(child), child);
      else child.remove();
    }
    let next = old.firstChild;
    for (const child of wanted) {
      const key = keyOf(child);
      const match = key === null ? next && keyOf(next) === null && next : keyed.get(key);
      keyed.delete(key);
      if (!match || match.nodeName !== child.nodeName) {
        old.insertBefore(document.importNode(child, true), next);
        continue;
      }
      if (match === next) next = match.nextSibling;
      else old.insertBefore(match, next);
      morph(match, child);
    }
    while (next) {
      const surplus = next;
      next = next.nextSibling;
      surplus.remove();
    }
  }

  /** Writes a time in the reader's zone, with its date unless that is today. @param {Date} time */
  function localTime(time) {
    const isToday = time.toDateString() === new Date().toDateString();
    return isToday ? time.toLocaleTimeString() : time.toLocaleString([], { dateStyle: "medium", timeStyle: "short" });
  }

  /** @param {Document} page */
  function showLocalTimes(page) {
    for (const element of page.querySelectorAll("time")) {
      const text = localTime(new Date(element.dateTime));
      if (element.textContent !== text) element.textContent = text;
    }
  }

  // Drafts

  /** @param {Document} page */
  function editor(page) {
    return /** @type {HTMLFormElement | null} */ (page.getElementById("editor"));
  }

  function hasDraft() {
    const form = editor(document);
    if (!form) return false;
    const fields = [...form.querySelectorAll("input"), ...form.querySelectorAll("textarea")];
    return form.hasAttribute("data-unsaved") || fields.some((field) => field.value !== field.defaultValue);
  }

  function mayLeave() {
    return !hasDraft() || confirm("Discard your unsaved changes?");
  }

  // The token

  function dialog() {
    return /** @type {HTMLDialogElement} */ (part("sign-in"));
  }

  function openDialog() {
    dialog().querySelector("form")?.reset();
    say("refusal", "", "");
    part("sign-out").hidden = ownToken === "";
    dialog().showModal();
  }

  /** Tries a form's token on the page that is shown. Keeps and shares the token unless it is refused. @param {HTMLFormElement} form */
  async function signIn(form) {
    const field = /** @type {HTMLInputElement} */ (form.querySelector("input"));
    const token = field.value.trim();
    const failure = await load(here(), { token }, (page) => {
      if (page.querySelector("#token[data-refused]")) throw new RangeError("the cluster does not recognize this token");
      ownToken = token;
      handover?.postMessage("");
      tabs.postMessage({ kind: "token", token });
      field.value = "";
      dialog().close();
      update(page);
    });
    const refusal = form.querySelector("[role=alert]");
    if (refusal?.isConnected) say(refusal.id, "notice bad", failure && `Not signed in: ${failure}.`);
  }

  function signOut() {
    if (!mayLeave()) return;
    tabs.postMessage({ kind: "forget", token: ownToken });
    forgetToken();
  }

  function forgetToken() {
    ownToken = "";
    handover?.postMessage("");
    // The token's data disappears at once, even if the agent does not answer.
    part("main").replaceChildren();
    dialog().close();
    go(here(), { inPlace: true });
  }

  /** Handles a message from another tab. A tab that has a token never replaces it. @param {{kind: string, token: string}} message */
  function handleMessage({ kind, token }) {
    if (kind === "ask" && ownToken) tabs.postMessage({ kind: "token", token: ownToken });
    if (kind === "forget" && ownToken && ownToken === token) forgetToken();
    if (kind === "token" && !ownToken) {
      ownToken = token;
      if (hasDraft()) follow();
      else go(here(), { inPlace: true });
    }
  }

  /** Connects to handover.js. Returns the token of the page that this one replaces, or an empty string. @returns {Promise<string>} */
  function connectHandover() {
    return new Promise((resolve) => {
      // Without `extendedLifetime`, the worker ends when the only tab reloads.
      const options = { name: "lictor", extendedLifetime: true };
      const worker = new SharedWorker(`${base}handover.js`, options);
      handover = worker.port;
      handover.onmessage = ({ data }) => resolve(data);
      worker.onerror = () => resolve("");
      setTimeout(() => {
        // On a busy machine, the token can arrive after the page has stopped waiting for it.
        worker.port.onmessage = ({ data }) => data && handleMessage({ kind: "token", token: data });
        resolve("");
      }, HANDOVER_TIMEOUT_MS);
    });
  }

  /** Gets the token from the previous page of this tab, or else from another tab. */
  async function findToken() {
    // Some browsers have no shared workers.
    const token = await connectHandover().catch(() => "");
    if (ownToken) return;
    if (token) return handleMessage({ kind: "token", token });
    tabs.postMessage({ kind: "ask" });
    setTimeout(() => loading || root.classList.remove("pending"), SHARING_MS);
  }

  // Events

  /** @param {HTMLFormElement} form */
  function fieldsOf(form) {
    return new URLSearchParams([...new FormData(form)].map(([name, value]) => [name, String(value)]));
  }

  /** Returns the URL that a search form leads to. @param {HTMLFormElement} form */
  function searchUrl(form) {
    const fields = fieldsOf(form);
    if (!fields.get("q")) fields.delete("q");
    return fields.size > 0 ? `${form.action}?${fields}` : form.action;
  }

  document.addEventListener("click", (event) => {
    if (!(event.target instanceof Element)) return;
    if (event.defaultPrevented) return;
    if (event.target.closest("[data-signs-in]")) return openDialog();
    if (event.target.closest("#cancel")) return dialog().close();
    if (event.target.closest("#sign-out")) return signOut();
    const link = event.target.closest("a");
    if (!link || link.hash || link.hasAttribute("download") || event.ctrlKey || event.metaKey || event.shiftKey || event.altKey) return;
    event.preventDefault();
    if (link.hasAttribute("data-discards") || mayLeave()) go(link.href);
  });

  document.addEventListener("submit", (event) => {
    const form = /** @type {HTMLFormElement} */ (event.target);
    if (event.defaultPrevented) return;
    event.preventDefault();
    if (form.method === "dialog") signIn(form);
    // A second click on Save would be in conflict with the first.
    else if (form.method === "post") loading || go(form.action, { form: fieldsOf(form) });
    else if (mayLeave()) go(searchUrl(form), { inPlace: form.id === "filter" });
  });

  document.addEventListener("input", (event) => {
    const form = event.target instanceof Element && event.target.closest("form");
    // What was saved is not what the editor has any more.
    if (form === editor(document)) say("flash", "", "");
    if (!form || hasDraft()) return;
    if (form.id === "filter") {
      clearTimeout(typing);
      typing = setTimeout(() => go(searchUrl(form), { inPlace: true }), TYPING_MS);
    } else if (postponed) {
      update(postponed);
    }
  });

  document.addEventListener("keydown", (event) => {
    if (!(event.target instanceof Element)) return;
    const hasModifier = event.ctrlKey || event.metaKey;
    const step = event.key === "ArrowDown" ? 1 : event.key === "ArrowUp" ? -1 : 0;
    if (event.key === "/" && !hasModifier && !event.target.closest("input, textarea, dialog")) {
      event.preventDefault();
      part("find").querySelector("input")?.select();
      part("find").querySelector("input")?.focus();
    } else if (event.key === "Escape" && !event.target.closest("dialog")) {
      const summary = document.querySelector(".confirm[open] > summary");
      if (!(summary instanceof HTMLElement)) return;
      summary.click();
      summary.focus();
    } else if (event.key === "Enter" && hasModifier && event.target.closest("#editor")) {
      event.preventDefault();
      editor(document)?.requestSubmit();
    } else if (step && !hasModifier && !event.altKey && event.target.closest(".list, tbody, #filter")) {
      const stops = [...part("main").querySelectorAll("#filter [type=search], .list a, td:first-child a")];
      const stop = stops[stops.indexOf(event.target) + step];
      if (!(stop instanceof HTMLElement)) return;
      event.preventDefault();
      stop.focus();
    }
  });

  addEventListener("popstate", () => {
    if (here() === shown) return;
    if (mayLeave()) go(here());
    else history.pushState(null, "", shown);
  });

  addEventListener("beforeunload", (event) => hasDraft() && event.preventDefault());

  document.addEventListener("DOMContentLoaded", () => {
    document.addEventListener("visibilitychange", follow);
    showLocalTimes(document);
    tabs.addEventListener("message", ({ data }) => handleMessage(data));
    if (ownToken) go(here(), { inPlace: true });
    else follow();
    if (document.getElementById("token")) findToken();
    else root.classList.remove("pending");
  });

  addEventListener("pagehide", () => ownToken && handover?.postMessage(ownToken));

  // The event does not bubble.
  document.addEventListener("toggle", () => postponed && !hasDraft() && update(postponed), true);

  Object.assign(window, { lictor: { token: () => ownToken, go } });
})();
