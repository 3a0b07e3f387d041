// Handles the user's input, and starts the script. This is the last part.

/** Time without a keystroke after which a list is filtered. */
const TYPING_MS = 150;

let typingTimer = 0;

/** Returns the URL that a search form leads to. @param {HTMLFormElement} form */
function searchUrl(form) {
  const fields = fieldsOf(form, null);
  if (!fields.get("q")) fields.delete("q");
  return fields.size > 0 ? `${form.action}?${fields}` : form.action;
}

/** Returns whether a click is meant for an earlier step, and not for the button that it hits. @param {MouseEvent} event @param {Element} target */
function isSecondClick(event, target) {
  const button = target.closest("form[method=post] :is(button, a), [data-discards]");
  return button !== null && (event.detail > 1 || button.hasAttribute("aria-disabled"));
}

document.addEventListener("click", (event) => {
  if (!(event.target instanceof Element) || event.defaultPrevented) return;
  if (isSecondClick(event, event.target)) return event.preventDefault();
  if (event.target.closest("[data-signs-in]")) return openDialog();
  if (event.target.closest("#cancel")) return signInDialog().close();
  if (event.target.closest("#sign-out")) return signOut();
  const link = event.target.closest("a");
  if (!link || link.hash || link.hasAttribute("download") || event.ctrlKey || event.metaKey || event.shiftKey || event.altKey) return;
  event.preventDefault();
  clearTimeout(typingTimer);
  if (link.hasAttribute("data-discards") || mayLeave()) go(link.href);
});

document.addEventListener("submit", (event) => {
  const form = /** @type {HTMLFormElement} */ (event.target);
  event.preventDefault();
  clearTimeout(typingTimer);
  if (form.method === "dialog") signIn(form);
  else if (form.method === "post") submit(form, event.submitter);
  else if (form.id === "filter") filterList(searchUrl(form));
  else if (mayLeave()) go(searchUrl(form));
});

document.addEventListener("input", (event) => {
  const form = event.target instanceof Element && event.target.closest("form");
  if (!form) return;
  if (form.id === "filter") {
    clearTimeout(typingTimer);
    typingTimer = setTimeout(() => filterList(searchUrl(form)), TYPING_MS);
  }
  if (form.id === "editor") {
    voidConfirmations(form);
    // The next click follows this input, so it is not a second click.
    unlockEditor();
    // What was saved is not what the editor has any more.
    if (part("flash").querySelector(".good")) report("");
  }
  if (hasReleased()) refresh();
});

// The event does not bubble.
document.addEventListener("toggle", () => hasReleased() && refresh(), true);

document.addEventListener("keydown", (event) => {
  if (!(event.target instanceof Element)) return;
  const hasModifier = event.ctrlKey || event.metaKey;
  const step = event.key === "ArrowDown" ? 1 : event.key === "ArrowUp" ? -1 : 0;
  if (event.key === "Enter" && event.repeat && (hasModifier || !event.target.closest("textarea"))) {
    // A key that is held down would confirm the next step.
    event.preventDefault();
  } else if (event.key === "/" && !hasModifier && !event.target.closest("input, textarea, dialog")) {
    event.preventDefault();
    part("find").querySelector("input")?.select();
    part("find").querySelector("input")?.focus();
  } else if (event.key === "Escape" && !event.target.closest("dialog")) {
    const summary = openPanel()?.querySelector("summary");
    summary?.click();
    summary?.focus();
  } else if (event.key === "Enter" && hasModifier && event.target.closest("#editor")) {
    event.preventDefault();
    editorOf(document)?.requestSubmit();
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
  clearTimeout(typingTimer);
  if (mayLeave()) go(here(), { isReturn: true });
  else stay();
});

// The browser would restore a position before the page has its content. It can restore the position after a reload.
addEventListener("pageshow", () => (history.scrollRestoration = "manual"));
addEventListener("pagehide", () => (history.scrollRestoration = "auto"));

addEventListener("beforeunload", (event) => drafts().length > 0 && event.preventDefault());

document.addEventListener("DOMContentLoaded", () => {
  document.addEventListener("visibilitychange", follow);
  showLocalTimes(document);
  if (ownToken) reloadContent();
  else follow();
  probe();
  if (document.getElementById("token")) findToken();
  else root.classList.remove("pending");
});

root.classList.add("script");
// A browser loads a page without the token. That page stays hidden until it is clear that no tab has a token.
root.classList.add("pending");

Object.assign(window, { lictor: { token: () => ownToken, go, report } });
