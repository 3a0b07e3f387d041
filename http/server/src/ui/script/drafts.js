// Protects what the user is working in: an editor with unsaved changes, and an open confirmation panel. An update holds back
// these two elements and nothing else. A held element says when it is out of date.

/** @typedef {HTMLInputElement | HTMLTextAreaElement} Field */

/** @type {Element[]} The elements that the last update has held back. */
let heldBack = [];

/** @param {Document} page */
function editorOf(page) {
  return /** @type {HTMLFormElement | null} */ (page.getElementById("editor"));
}

function openPanel() {
  return /** @type {HTMLDetailsElement | null} */ (document.querySelector("details.confirm[open]"));
}

/** Returns the fields in which the user can enter something. @param {Element | null} element */
function fieldsIn(element) {
  return /** @type {Field[]} */ ([...(element?.querySelectorAll("input:not([type=hidden], [type=file]), textarea") ?? [])]);
}

/** @param {Field} field @returns {field is HTMLInputElement & {type: "checkbox"}} */
function isCheckbox(field) {
  return field.type === "checkbox";
}

/** Returns what the user has entered in a field. @param {Field} field */
function entryOf(field) {
  return isCheckbox(field) ? field.checked : field.value;
}

/** Returns whether a field differs from what the agent sent. @param {Field} field */
function isChanged(field) {
  return entryOf(field) !== (isCheckbox(field) ? field.defaultChecked : field.defaultValue);
}

/** Returns whether an editor or a panel has content that the agent has not stored. @param {Element} element */
function isDraft(element) {
  return element.hasAttribute("data-unsaved") || fieldsIn(element).some(isChanged);
}

/** Returns the editor and the open panel, if they are drafts. */
function drafts() {
  return [editorOf(document), openPanel()].filter((element) => element !== null).filter(isDraft);
}

/** Returns the elements that an update holds back. @returns {Element[]} */
function elementsInUse() {
  return [...new Set([...drafts(), openPanel()])].filter((element) => element !== null);
}

/** Returns whether the page shows a result that the agent sends only once, such as a new token's secret. */
function showsResult() {
  return drafts().some((draft) => fieldsIn(draft).length === 0);
}

function mayLeave() {
  return drafts().length === 0 || confirm("Discard your unsaved changes?");
}

/** Removes the confirmations of a form, because they were for other inputs. @param {Element} form */
function voidConfirmations(form) {
  for (const confirmation of form.querySelectorAll("[data-confirms]")) confirmation.remove();
}

/** Removes everything from a draft that the user has not entered or chosen, and keeps it folded if it loses its place. @param {Element} draft */
function reduceToEntries(draft) {
  draft.toggleAttribute("data-concealed", true);
  draft.toggleAttribute("data-unsaved", true);
  voidConfirmations(draft);
  for (const shown of draft.querySelectorAll(".outcome, .choices .choice:not(:has(:checked))")) shown.remove();
}

// Holding elements back

/** Returns what identifies a panel on its page: the row and the action. @param {Element} panel */
function identityOf(panel) {
  const row = panel.getAttribute("data-row") ?? panel.closest("[data-key]")?.getAttribute("data-key") ?? "";
  return { row, action: panel.querySelector("summary")?.textContent };
}

/** Returns the version of an editor or a panel that a page has. @param {Element} element @param {Document} page */
function versionOf(element, page) {
  if (element.id === "editor") return editorOf(page);
  const { row, action } = identityOf(element);
  const isSame = (/** @type {Element} */ panel) => identityOf(panel).row === row && identityOf(panel).action === action;
  return [...page.querySelectorAll("details.confirm")].find(isSame) ?? null;
}

/**
 * Finds the place of each element in a page that is about to be shown. A draft without a place gets one below the heading.
 * A panel without a place and without a draft closes, because its action is not offered any more.
 * @param {Element[]} elements
 * @param {Document} page
 */
function holdBack(elements, page) {
  /** @type {Held} */
  const held = new Map();
  for (const element of elements) {
    const version = versionOf(element, page);
    if (!version && !isDraft(element)) {
      element.removeAttribute("open");
      continue;
    }
    if (element.id === "editor") markEditor(element, version);
    else markPanel(element, version);
    if (version) element.removeAttribute("data-concealed");
    held.set(version ?? addPlace(element, page), element);
  }
  heldBack = [...held.values()];
  return held;
}

/** Adds a place for a draft to a page, and returns it. @param {Element} draft @param {Document} page */
function addPlace(draft, page) {
  const place = page.createElement("div");
  const discard = Object.assign(create("a", "", "Discard my changes"), { href: here() });
  discard.toggleAttribute("data-discards");
  const explanation = create("p", "soft", "The page does not offer this form at the moment. ");
  explanation.append(discard);

  const frame = create("details", "kept", "");
  frame.dataset.key = `kept ${draft.nodeName}`;
  frame.toggleAttribute("open", !draft.hasAttribute("data-concealed"));
  frame.append(create("summary", "", "Your unsaved changes"), explanation, place);

  const heading = page.querySelector("#main > h1");
  if (heading) heading.after(frame);
  else page.getElementById("main")?.append(frame);
  return place;
}

/** Says in the editor whether its subject has changed. @param {Element} editor @param {Element | null} version */
function markEditor(editor, version) {
  const [mine, theirs] = [editor, version].map((form) => form?.querySelector("[name=index], [name=seen]")?.getAttribute("value"));
  const notice = editor.querySelector("#outdated");
  if (!notice || !theirs) return;
  const subject = notice.getAttribute("data-subject");
  const text = `Someone else changed this ${subject} while you were editing it. Saving will show both versions without overwriting theirs.`;
  say(notice, "notice warn", theirs === mine ? "" : text);
}

/** Says in a panel whether the page has another version of it. @param {Element} panel @param {Element | null} version */
function markPanel(panel, version) {
  // The panel may have to leave its row.
  panel.setAttribute("data-row", identityOf(panel).row);
  const notice = panel.querySelector(".outdated");
  const contentOf = (/** @type {Element} */ one) =>
    JSON.stringify([...one.querySelectorAll("input[type=hidden], p:not(.notice), pre")].map((it) => it.outerHTML));
  const isOutdated = version !== null && contentOf(version) !== contentOf(panel);
  if (!isOutdated) notice?.remove();
  if (!isOutdated || notice) return;
  const text = "This changed after you opened the panel. Close the panel, and check the page.";
  // Below the button, the notice does not move anything that the user may be about to click.
  panel.lastElementChild?.append(Object.assign(create("p", "notice warn outdated", text), { role: "alert" }));
}

/** Returns whether the user has finished with an element that an update has held back. */
function hasReleased() {
  const inUse = elementsInUse();
  return heldBack.some((element) => !inUse.includes(element));
}

// Entries that are made while a request is on its way

/** Remembers the entries of a form. Returns a function that returns the fields that have changed since. @param {Element | null} form */
function trackEntries(form) {
  const before = new Map(fieldsIn(form).map((field) => [field, entryOf(field)]));
  return () => [...before.keys()].filter((field) => entryOf(field) !== before.get(field));
}

/**
 * Remembers the entries of some fields. Returns a function that puts them into the editor of the next page. The text of
 * a field that this page lacks is shown above the page.
 * @param {Field[]} fields
 */
function carryOver(fields) {
  const nameOf = (/** @type {Field} */ field) => (isCheckbox(field) ? `${field.name}=${field.value}` : field.name);
  const entries = fields.map((field) => ({ name: nameOf(field), entry: entryOf(field), caret: field.selectionEnd }));
  return () => {
    if (entries.length === 0) return;
    messageEnd = undefined;
    const notice = create("div", "notice warn", "What you entered after submitting the form has not been saved.");
    part("flash").append(notice);
    for (const { name, entry, caret } of entries) {
      const field = fieldsIn(editorOf(document)).find((field) => nameOf(field) === name);
      if (typeof entry === "boolean") {
        if (field && isCheckbox(field)) field.checked = entry;
      } else if (field) {
        field.value = entry;
        field.setSelectionRange(caret, caret);
      } else {
        notice.append(create("pre", "", entry));
      }
      if (field?.form) voidConfirmations(field.form);
    }
  };
}
