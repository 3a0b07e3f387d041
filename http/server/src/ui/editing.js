// The script for the forms that change data: JSON highlighting in the key editor, import and export.
// The agent checks every form again, so nothing here is needed for safety.
"use strict";

(() => {
  /** The length above which a value is checked but not highlighted, so that typing stays fast. */
  const HIGHLIGHTED_CHARS = 64_000;
  /** The size of the largest file that is loaded into the import form. */
  const IMPORT_BYTES = 2 << 20;
  /** A JSON string with the colon that makes it a member name, or a number or a literal. */
  const JSON_TOKEN = /("(?:[^"\\\n]|\\.)*"?)(\s*:)?|-?\d[\d.eE+-]*|\b(?:true|false|null)\b/g;

  /** Returns the functions that the main script exports. */
  function lictor() {
    /** @typedef {{token(): string, report(text: string, kind?: string): void}} Exports */
    return /** @type {{lictor: Exports}} */ (/** @type {unknown} */ (window)).lictor;
  }

  /** @param {string} className @param {string} textContent */
  function element(className, textContent) {
    return Object.assign(document.createElement("span"), { className, textContent });
  }

  // JSON

  /** Returns a text as nodes whose classes say what each JSON token is. @param {string} text */
  function highlighted(text) {
    const nodes = document.createDocumentFragment();
    let end = 0;
    for (const match of text.matchAll(JSON_TOKEN)) {
      const [whole, string, colon] = match;
      const token = string ?? whole;
      nodes.append(text.slice(end, match.index), element(colon ? "member" : string ? "string" : "literal", token));
      end = match.index + token.length;
    }
    // A `pre` does not show an empty last line, but a text area does.
    nodes.append(`${text.slice(end)}\n`);
    return nodes;
  }

  /** @param {string} text */
  function verdict(text) {
    try {
      JSON.parse(text.replace(/^\uFEFF/, ""));
      return "Valid JSON";
    } catch (error) {
      return `Not valid JSON: ${/** @type {Error} */ (error).message}`;
    }
  }

  /** Highlights and checks the editor's value if it should be JSON. */
  function paint() {
    const [area, colours, syntax, name] = ["value", "colours", "syntax", "key"].map((id) => document.getElementById(id));
    if (!(area instanceof HTMLTextAreaElement && area.parentElement && colours && syntax)) return;
    const isNewJson = name instanceof HTMLInputElement && (/\.json$/i.test(name.value) || /^\s*\{/.test(area.value));
    const isYaml = name instanceof HTMLInputElement && /\.ya?ml$/i.test(name.value);
    const isJson = area.value !== "" && !isYaml && (isNewJson || area.parentElement.hasAttribute("data-json"));
    const isHighlighted = isJson && area.value.length <= HIGHLIGHTED_CHARS;
    area.parentElement.classList.toggle("highlighted", isHighlighted);
    colours.replaceChildren(isHighlighted ? highlighted(area.value) : "");
    colours.scrollTop = area.scrollTop;
    const text = isJson ? verdict(area.value) : "";
    if (syntax.textContent !== text) syntax.textContent = text;
    syntax.classList.toggle("invalid", text.startsWith("Not"));
  }

  // Import and export

  /** The text that the last file has put into the import form. */
  let loadedText = "";

  /** Returns a file's text. Windows tools may have saved it as UTF-16. Throws a message for the user. @param {File} file */
  async function readText(file) {
    if (file.size > IMPORT_BYTES) throw new RangeError("The file is larger than 2 MiB. Use lictor kv import.");
    try {
      const bytes = new Uint8Array(await file.arrayBuffer());
      const encoding = bytes[0] === 0xff ? "utf-16le" : bytes[0] === 0xfe ? "utf-16be" : "utf-8";
      return new TextDecoder(encoding, { fatal: true }).decode(bytes);
    } catch {
      throw new RangeError("The file could not be read as text. Save it as UTF-8.");
    }
  }

  /** Loads the chosen file into the import form, in place of the previous file. @param {HTMLInputElement} chooser @param {File} file */
  async function loadFile(chooser, file) {
    const area = /** @type {HTMLTextAreaElement} */ (document.getElementById("data"));
    if (area.value === loadedText) area.value = "";
    try {
      area.value = await readText(file);
      loadedText = area.value;
      lictor().report("");
    } catch (error) {
      chooser.value = "";
      lictor().report(/** @type {Error} */ (error).message);
    }
    area.dispatchEvent(new Event("input", { bubbles: true }));
  }

  /** Downloads an export. A plain link would not send the token. @param {HTMLAnchorElement} link */
  async function download(link) {
    try {
      const token = lictor().token();
      const response = await fetch(link.href, { headers: token ? { "X-Consul-Token": token } : {}, cache: "no-store" });
      if (!response.ok) return lictor().report(`Exporting failed: ${(await response.text()).slice(0, 300)}.`);
      const file = await response.blob();
      if (lictor().token() !== token) return;
      const href = URL.createObjectURL(file);
      const download = response.headers.get("Content-Disposition")?.split("filename=")[1] ?? "keys.json";
      Object.assign(document.createElement("a"), { href, download }).click();
      setTimeout(() => URL.revokeObjectURL(href), 60_000);
      const coverage = response.headers.get("X-Lictor-Export");
      if (coverage === "complete") return lictor().report("The folder was exported.", "good");
      const cause = coverage === "partial" ? "cannot read the whole folder" : "could not be checked for access to the whole folder";
      lictor().report(`The export may be incomplete: your token ${cause}.`, "warn");
    } catch {
      lictor().report("Exporting failed: the agent is not responding.");
    }
  }

  // Events

  for (const name of ["DOMContentLoaded", "input"]) document.addEventListener(name, paint);
  // The editor's fields change only after these events have been handled.
  for (const name of ["lictor:updated", "reset"]) document.addEventListener(name, () => setTimeout(paint));

  document.addEventListener(
    "scroll",
    ({ target }) => {
      const colours = document.getElementById("colours");
      if (colours && target instanceof HTMLTextAreaElement) colours.scrollTop = target.scrollTop;
    },
    true,
  );

  document.addEventListener("change", ({ target }) => {
    if (target instanceof HTMLInputElement && target.id === "file" && target.files?.[0]) loadFile(target, target.files[0]);
  });

  document.addEventListener("click", (event) => {
    const link = event.target instanceof Element && event.target.closest("#export");
    if (!(link instanceof HTMLAnchorElement)) return;
    event.preventDefault();
    download(link);
  });
})();
