// Shows the agent's answers: live updates, other pages, and the results of forms.

/** Time for which the editor's buttons ignore clicks after an answer. It is longer than a double click. */
const SECOND_CLICK_MS = 600;

/** The URL of the page that is shown. */
let shown = here();
/** @type {Map<string, number>} How far each page was scrolled when the user left it. */
const scrollPositions = new Map();
/** Whether a form is on its way to the agent. */
let isSubmitting = false;
let unlockTimer = 0;

/** Takes over those of some parts that a page has. @param {Document} page @param {string[]} parts @param {Element[]} inUse */
function apply(page, parts, inUse) {
  cursor = page.documentElement.dataset.cursor ?? "";
  showLocalTimes(page);
  const hasMain = parts.includes("main") && page.getElementById("main") !== null;
  const held = hasMain ? holdBack(inUse, page) : new Map();
  const focused = document.activeElement;
  for (const id of parts) {
    const fresh = page.getElementById(id);
    if (fresh) morph(part(id), fresh, held);
  }
  if (hasMain) {
    document.title = page.title;
    setOffline(false);
    // A field that was typed in would keep its text, and be saved over a value that nobody has seen.
    const editor = editorOf(document);
    if (editor && !inUse.includes(editor)) resetFields(editor);
  }
  if (focused instanceof HTMLElement && focused !== document.activeElement) focused.focus({ preventScroll: true });
  document.dispatchEvent(new CustomEvent("lictor:updated"));
}

/** Gives a form's fields the values that the agent sent. The caret stays in a field that has that value. @param {HTMLFormElement} form */
function resetFields(form) {
  if (fieldsIn(form).some(isChanged)) form.reset();
}

/** Shows a newer version of the current page, except for the elements that the user is working in. @param {Document} page */
function update(page) {
  const inUse = elementsInUse();
  if (inUse.length === 0 && page.documentElement.dataset.version !== root.dataset.version) return location.reload();
  if (showsResult()) return apply(page, ["bar", "banner"], inUse);

  const panel = openPanel();
  const before = panel?.getBoundingClientRect().top ?? 0;
  apply(page, ["bar", "banner", "main"], inUse);
  // The panel stays under the pointer although rows come and go above it.
  if (panel?.open && before > 0 && before < innerHeight) scrollBy(0, panel.getBoundingClientRect().top - before);
  if (page.getElementById("main")) expireMessage();
}

/** Shows a page that the user has asked for. @param {Document} page @param {Response} response @param {Element[]} kept */
function arrive(page, response, kept) {
  const reached = new URL(response.url);
  // The message that `done` stands for is shown once.
  const target = reached.pathname + reached.search.replace(/[?&]done=\w+$/, "");
  scrollPositions.set(shown, scrollY);
  if (normalized(target) === normalized(here())) history.replaceState(null, "", target);
  else history.pushState(null, "", target);
  shown = target;

  for (const details of document.querySelectorAll("details")) if (!kept.some((it) => details.contains(it))) details.open = false;
  apply(page, ["bar", "banner", "flash", "main"], kept);
  for (const form of document.forms) if (!kept.some((it) => it.contains(form))) resetFields(form);
  messageEnd = undefined;
  if (part("flash").querySelector(".good")) letMessageExpire();
  scrollTo(0, 0);
}

/** Returns a URL in one spelling. The agent and the browser encode and order parameters differently. @param {string} url */
function normalized(url) {
  const { pathname, searchParams } = new URL(url, location.href);
  searchParams.sort();
  return `${pathname}?${searchParams}`;
}

function focusHeading() {
  document.querySelector("h1")?.focus({ preventScroll: true });
}

/** Goes to a page. @param {string} url @param {{isReturn?: boolean}} options Whether the user has moved through the history. */
async function go(url, { isReturn = false } = {}) {
  const changedFields = trackEntries(editorOf(document));
  const failure = await load(url, {}, (page, response) => {
    if (changedFields().length > 0 && !mayLeave()) return stay();
    const position = isReturn ? scrollPositions.get(here()) : 0;
    arrive(page, response, []);
    scrollTo(0, position ?? 0);
    focusHeading();
  });
  if (!failure) return;
  report(`The page could not be loaded: ${failure}.`);
  letMessageExpire();
  // The address has changed already, so the next update brings that page.
  if (isReturn && drafts().length === 0) shown = here();
  else stay();
}

/** Restores the address of the page that is shown. */
function stay() {
  if (here() !== shown) history.pushState(null, "", shown);
}

/** Filters the page's list. The address changes first, so that a later update applies the filter if this request fails. @param {string} url */
async function filterList(url) {
  history.replaceState(null, "", url);
  shown = here();
  cursor = "";
  if (await load(shown, {}, update)) setOffline(true);
}

/** Submits a form with the button that selects its action. @param {HTMLFormElement} form @param {HTMLElement | null} submitter */
async function submit(form, submitter) {
  if (isSubmitting || form.querySelector("[aria-disabled]")) return;
  const fields = fieldsOf(form, submitter);
  const changedFields = trackEntries(form);
  isSubmitting = true;
  lockEditor();
  const failure = await load(form.action, { fields }, (page, response) => {
    // The agent redirects after a change. Any other answer is a refusal or a next step, which repeats only the editor's fields.
    const kept = response.redirected ? [] : drafts().filter((draft) => draft !== form);
    const changed = kept.some((it) => it.contains(form)) ? [] : changedFields();
    const restoreEntries = carryOver(changed);
    // Before a next step, a field keeps the focus only while the user types, because Enter would confirm that step.
    const typable = response.redirected ? fieldsIn(editorOf(document)) : [...changed, ...kept.flatMap(fieldsIn)];
    const focused = typable.find((field) => field === document.activeElement);
    arrive(page, response, kept);
    restoreEntries();
    if (focused !== document.activeElement) focusHeading();
  });
  isSubmitting = false;
  lockEditor();
  unlockTimer = setTimeout(unlockEditor, SECOND_CLICK_MS);
  if (failure) report(`The change could not be confirmed: ${failure}.`);
}

/** Disables the editor's buttons. The answer to a click may put the button of the next step under the pointer. */
function lockEditor() {
  clearTimeout(unlockTimer);
  for (const button of document.querySelectorAll("#editor :is(button, a)")) button.setAttribute("aria-disabled", "true");
}

function unlockEditor() {
  if (isSubmitting) return;
  for (const button of document.querySelectorAll("[aria-disabled]")) button.removeAttribute("aria-disabled");
}

/** @param {HTMLFormElement} form @param {HTMLElement | null} submitter */
function fieldsOf(form, submitter) {
  return new URLSearchParams([...new FormData(form, submitter)].map(([name, value]) => [name, String(value)]));
}

/** Removes everything that the page shows, even if the agent does not respond. Only the user's own entries stay. */
function clearPage() {
  const kept = drafts().filter((draft) => fieldsIn(draft).length > 0);
  kept.forEach(reduceToEntries);
  const empty = new DOMParser().parseFromString("<title>Lictor</title><div id=banner role=status></div><main id=main tabindex=-1></main>", "text/html");
  const held = holdBack(kept, empty);
  for (const id of ["banner", "main"]) morph(part(id), /** @type {HTMLElement} */ (empty.getElementById(id)), held);
  for (const frame of document.querySelectorAll(".kept")) frame.removeAttribute("open");
  document.title = empty.title;
  report("");
  cursor = "";
}
