// The first part of the web UI's script. `send.rs` joins the files of this folder into one function, so they share a scope.
// The agent makes all HTML. The script adds the token to requests, and keeps the page up to date.
//
// This file gives access to the layout that `frame.rs` renders, and shows messages and times in it.

/** Time for which a message stays although the page changes. The effect of an action may reach the page after its message. */
const MESSAGE_MS = 5000;

/** The path below which this tab reaches the UI, such as `/ui/`. */
const base = new URL(".", /** @type {HTMLScriptElement} */ (document.currentScript).src).pathname;
const root = document.documentElement;

/** @type {number | undefined} The time from which a change of the page removes the message, unless the message is lasting. */
let messageEnd;

/** Returns the URL without its fragment. */
function here() {
  return location.pathname + location.search;
}

/** Returns an element that every page has. @param {string} id */
function part(id) {
  return /** @type {HTMLElement} */ (document.getElementById(id));
}

/** Creates an element. @param {string} tag @param {string} className @param {string} textContent */
function create(tag, className, textContent) {
  return Object.assign(document.createElement(tag), { className, textContent });
}

/** Shows a line of text in an element, or none. @param {Element} element @param {string} classes @param {string} text */
function say(element, classes, text) {
  if (element.textContent !== text) element.replaceChildren(...(text ? [create("p", classes, text)] : []));
}

/** Shows a lasting message above the page, or none. @param {string} text @param {string} kind */
function report(text, kind = "bad") {
  messageEnd = undefined;
  part("flash").replaceChildren(...(text ? [create("p", `notice ${kind}`, text)] : []));
  if (text) scrollTo(0, 0);
}

/** Lets the current message expire when the page changes, because it describes a state that may end. */
function letMessageExpire() {
  messageEnd = performance.now() + MESSAGE_MS;
}

/** Removes a message that may expire, after a change of the page. */
function expireMessage() {
  const end = messageEnd;
  if (end !== undefined) setTimeout(() => messageEnd === end && report(""), end - performance.now());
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
