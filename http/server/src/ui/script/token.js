// Keeps the token. All tabs of one UI use the same token: the one that the user chose last. Signing out is the choice of no token.
// The token exists only in memory. Browsers write `sessionStorage` to disk, and send cookies to every port of the agent's host.

/** Time for which a new tab waits for the token of another tab before it shows the page without one. */
const SHARING_MS = 150;
/** Time for which a page waits for handover.js. */
const HANDOVER_TIMEOUT_MS = 1000;
/** The time of a choice that was made before this page was loaded. Any choice that another tab remembers is later. */
const EARLIER = 1;

/** Connects the tabs of this origin and path. A proxy may serve another cluster at another path, which must not get the token. */
const tabs = new BroadcastChannel(`lictor ${base}`);
let ownToken = takeStoredToken();
/** The time at which the user chose `ownToken`, in milliseconds since the Unix epoch, or 0 if this tab knows of no choice. */
let chosenAt = ownToken ? EARLIER : 0;
/** @type {MessagePort | undefined} The connection to handover.js. */
let handover;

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

function signInDialog() {
  return /** @type {HTMLDialogElement} */ (part("sign-in"));
}

function openDialog() {
  signInDialog().querySelector("form")?.reset();
  say(part("refusal"), "", "");
  part("sign-out").hidden = ownToken === "";
  signInDialog().showModal();
}

/** Tries a form's token on the page that is shown, and chooses the token unless it is refused. @param {HTMLFormElement} form */
async function signIn(form) {
  const field = /** @type {HTMLInputElement} */ (form.querySelector("input"));
  const token = field.value.trim();
  const failure = await load(here(), { token }, (page) => {
    if (page.querySelector("#token[data-refused]")) throw new RangeError("the cluster does not recognize this token");
    field.value = "";
    choose(token);
    update(page);
  });
  const refusal = form.querySelector("[role=alert]");
  if (refusal?.isConnected) say(refusal, "notice bad", failure && `Not signed in: ${failure}.`);
}

function signOut() {
  if (!mayLeave()) return;
  for (const draft of drafts()) draft.remove();
  choose("");
  reloadContent();
}

/** Makes a token the one of all tabs. @param {string} token */
function choose(token) {
  signInDialog().close();
  // The clock may have been set back.
  adopt(token, Math.max(Date.now(), chosenAt + 1));
  announce();
}

/** Uses a token in this tab, and clears what the previous one showed. Returns whether the token has changed. @param {string} token @param {number} time */
function adopt(token, time) {
  const isChange = token !== ownToken;
  ownToken = token;
  chosenAt = time;
  if (time > EARLIER) handover?.postMessage("");
  if (!isChange) return false;
  signInDialog().close();
  part("token").textContent = token ? "Token" : "Sign in";
  clearPage();
  if (isSubmitting) report("The change could not be confirmed, because the token changed before the answer arrived.");
  return true;
}

/** Fetches the page with the current token, in place of any request that has the previous one. */
async function reloadContent() {
  if (await load(here(), {}, update)) setOffline(true);
}

/** Tells the other tabs the latest choice that this tab knows. A tab that knows a later one answers with it. */
function announce() {
  tabs.postMessage({ token: ownToken, time: chosenAt });
}

/** Handles a choice that another tab or the previous page knows. @param {{token: string, time: number}} choice */
function handleChoice({ token, time }) {
  if (time < chosenAt) announce();
  else if (time > chosenAt && adopt(token, time)) reloadContent();
}

/** Connects to handover.js. Resolves when the worker has passed on the previous page's token, or has taken too long. */
function connectHandover() {
  return new Promise((resolve) => {
    // Without `extendedLifetime`, the worker ends when the only tab reloads.
    const options = { name: "lictor", extendedLifetime: true };
    const worker = new SharedWorker(`${base}handover.js`, options);
    handover = worker.port;
    // On a busy machine, the token can arrive after the page has stopped waiting for it.
    handover.onmessage = ({ data }) => resolve(data && handleChoice({ token: data, time: EARLIER }));
    worker.onerror = resolve;
    setTimeout(resolve, HANDOVER_TIMEOUT_MS);
  });
}

/** Gets the token from the previous page of this tab or from another tab. Shows the page if there is none. */
async function findToken() {
  tabs.addEventListener("message", ({ data }) => handleChoice(data));
  addEventListener("pagehide", () => ownToken && handover?.postMessage(ownToken));
  // A page in the browser's back/forward cache receives no messages.
  addEventListener("pageshow", ({ persisted }) => persisted && announce());
  announce();
  // Some browsers have no shared workers.
  await Promise.allSettled([connectHandover(), sleep(SHARING_MS)]);
  if (!loading) root.classList.remove("pending");
}
