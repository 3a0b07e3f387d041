// @ts-check
// Shows any view of a scene: see scene.rs for the data, and svg.rs for the same projection of the first view.
// Text of the run enters the page only as `textContent`.

/**
 * @typedef {{class: string, lane: number, from: number, to: number, bar?: [number, number], target?: number,
 *   label?: [string, number]}} Shape
 * @typedef {{at: number, group: string, tag: string, text: string, lanes: number[], number?: number,
 *   is_violation?: boolean, shapes?: Shape[]}} Item
 * @typedef {{name: string, is_lock: boolean, above: number, below: number, state: [string, string]}} Lane
 * @typedef {{headline: string, details: string[], cause: string | null, plan: string, notes: string[], moment: number | null,
 *   view: [number, number], end: number, states: string, most_arrows: number, legend: [string, string][], hint: string,
 *   lanes: Lane[], items: Item[]}} Scene
 */

/** Begin of the time axis, and the room after its end. */
const [LEFT, MARGIN] = [64, 240];
/** Average width of a character in a label. */
const CHARACTER = 6.2;
/** Average width of a character in a bold label, and the classes of the shapes that have such labels. */
const BOLD_CHARACTER = 7.2;
const BOLD = /^(leader|down|outage)/;
/** Least width of a view, in microseconds. */
const NARROWEST = 50;
const MOST_ROWS = 300;
const GROUPS = [
  ["cluster", "roles and faults"],
  ["clients", "calls"],
  ["elections", "elections"],
  ["messages", "messages"],
  ["details", "logs and disks"],
];

/** @type {{scene: Scene, replay: string}} */
const { scene, replay } = JSON.parse(byId("data").textContent ?? "");
const picture = byId("picture");
const state = {
  view: scene.view,
  hiddenGroups: new Set(["details"]),
  /** @type {Set<number>} */
  hiddenLanes: new Set(),
  search: "",
};

/** @param {string} id */
function byId(id) {
  return /** @type {HTMLElement} */ (document.getElementById(id));
}

/**
 * Appends an HTML element.
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Element} parent @param {Tag} tag
 */
function append(parent, tag, text = "") {
  const element = parent.appendChild(document.createElement(tag));
  element.textContent = text;
  return element;
}

/**
 * Appends an SVG element.
 * @param {Element} parent @param {string} tag @param {Record<string, string | number>} attributes
 */
function paint(parent, tag, attributes, text = "") {
  const element = parent.appendChild(document.createElementNS("http://www.w3.org/2000/svg", tag));
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, String(value));
  element.textContent = text;
  return element;
}

/** Returns the end of the time axis. */
function right() {
  return Math.max(picture.clientWidth - MARGIN, LEFT + 100);
}

/** @param {number} time */
function xOf(time) {
  const [from, to] = state.view;
  return LEFT + ((right() - LEFT) * (time - from)) / (to - from);
}

/** Returns whether the filters let an event pass. The story always does. @param {Item} item */
function isShown(item) {
  if (item.number) return true;
  if (state.hiddenGroups.has(item.group)) return false;
  if (item.lanes.length > 0 && item.lanes.every((lane) => state.hiddenLanes.has(lane))) return false;
  return item.group === "cluster" || item.text.toLowerCase().includes(state.search);
}

/** Draws the lanes that are not hidden. Returns the height of each one's line, and the bottom. @param {number} top */
function drawLanes(top) {
  /** @type {Map<number, number>} */
  const lines = new Map();
  const x = right() + 12;
  let bottom = top;
  paint(picture, "text", { class: "faint", x, y: top - 4 }, scene.states);
  scene.lanes.forEach((lane, number) => {
    if (state.hiddenLanes.has(number)) return;
    const y = bottom + lane.above;
    if (lines.size % 2 === 0) paint(picture, "rect", { class: "zebra", y: bottom, width: "100%", height: lane.above + lane.below });
    lines.set(number, y);
    bottom = y + lane.below;
    if (lane.below > 0) paint(picture, "path", { class: "lane", d: `M${LEFT} ${y}H${right()}` });
    paint(picture, "text", { class: "name", x: 4, y: lane.below > 0 ? y + 4 : y - 14 }, lane.name);
    paint(picture, "text", { class: "state", x, y }, lane.state[0]);
    paint(picture, "text", { class: "faint", x, y: y + 14 }, lane.state[1]);
  });
  return { lines, bottom };
}

/** @param {number} top @param {number} bottom */
function drawAxis(top, bottom) {
  const [from, to] = state.view;
  const power = 10 ** Math.floor(Math.log10((to - from) / 10));
  const step = power * ([1, 2, 5].find((digit) => (to - from) / (digit * power) < 10) ?? 10);
  const decimals = Math.max(0, 6 - Math.floor(Math.log10(step)));
  for (let time = Math.ceil(from / step) * step; time <= to; time += step) {
    const x = xOf(time);
    paint(picture, "path", { class: "grid", d: `M${x} ${top}V${bottom}` });
    paint(picture, "text", { class: "faint middle", x, y: bottom + 14 }, `${(time / 1e6).toFixed(decimals)} s`);
  }
}

/** @param {Shape} shape @param {number} line */
function drawLabel(shape, line) {
  if (!shape.bar || !shape.label) return;
  const [[top, height], [text, room]] = [shape.bar, shape.label];
  const end = Math.min(xOf(room), right() + (shape.class.startsWith("fault") ? MARGIN : 0));
  const x = Math.max(xOf(shape.from), LEFT) + 12;
  const fit = Math.floor((end - x) / (BOLD.test(shape.class) ? BOLD_CHARACTER : CHARACTER));
  if (fit < 6) return;
  const short = text.length > fit ? `${text.slice(0, fit - 1)}…` : text;
  paint(picture, "text", { class: `label on-${shape.class}`, x, y: line + top + height / 2 + 4 }, short);
}

/**
 * Returns the path of a message up to a dot where it arrives, or a part of its way up to a cross.
 * @param {Shape} shape @param {number} y1 @param {number} y2
 */
function wayOf(shape, y1, y2) {
  const [x1, x2] = [xOf(shape.from), xOf(shape.to)];
  if (shape.class.endsWith("lost")) return `M${x1} ${y1}v${22 * Math.sign(y2 - y1)}m-3 -3l6 6m0 -6l-6 6`;
  const at = (/** @type {number} */ x) => (x1 < x2 ? y1 + ((y2 - y1) * (x - x1)) / (x2 - x1) : y1);
  const [start, end] = [Math.max(x1, LEFT), Math.min(x2, right())];
  const rest = end < x2 ? `${end} ${at(end)}` : `${x2} ${y2}m-2 0a2 2 0 0 0 4 0a2 2 0 0 0 -4 0`;
  return `M${start} ${at(start)}L${rest}`;
}

/**
 * Draws bars, messages and labels. Returns the number of messages that were too many.
 * @param {Item[]} items @param {Map<number, number>} lines
 */
function drawShapes(items, lines) {
  const [from, to] = state.view;
  const shapes = items.flatMap((item) =>
    (item.shapes ?? []).flatMap((shape) => {
      const [line, target] = [lines.get(shape.lane), lines.get(shape.target ?? shape.lane)];
      const isSeen = line !== undefined && target !== undefined && shape.from <= to && shape.to >= from;
      return isSeen ? [{ item, shape, line, target }] : [];
    }),
  );
  // Thousands of calls fall on the same pixels.
  const drawn = new Set();
  for (const { item, shape, line } of shapes) {
    if (!shape.bar) continue;
    const x = Math.max(xOf(shape.from), LEFT);
    const width = Math.max(Math.min(xOf(shape.to), right()) - x, 1.5);
    const [y, height] = [line + shape.bar[0], shape.bar[1]];
    const key = `${shape.class} ${y} ${Math.floor(x)} ${Math.floor(width)}`;
    if (drawn.has(key)) continue;
    drawn.add(key);
    paint(paint(picture, "rect", { class: shape.class, x, y, width, height }), "title", {}, item.text);
  }
  let tooMany = 0;
  for (const group of ["messages", "elections"]) {
    const arrows = shapes.filter(({ item }) => item.group === group);
    for (const { item, shape, line, target } of arrows) {
      if (arrows.length > scene.most_arrows && !item.number) tooMany += 1;
      else paint(paint(picture, "path", { class: shape.class, d: wayOf(shape, line, target) }), "title", {}, item.text);
    }
  }
  for (const { shape, line } of shapes) drawLabel(shape, line);
  return tooMany;
}

/** Draws the numbers of the story. One that would cover a later one moves to the left. @param {Map<number, number>} lines */
function drawNumbers(lines) {
  /** @type {Map<string, number>} */
  const free = new Map();
  for (const item of scene.items.filter((item) => item.number && isInView(item)).reverse()) {
    const line = lines.get(item.lanes[0]);
    if (line === undefined) continue;
    const [top, height] = item.shapes?.[0].bar ?? [0, 0];
    const [at, below] = [xOf(item.at), top + height / 2];
    const row = `${line} ${Math.min(below, 1)}`;
    const [x, y] = [Math.min(at, free.get(row) ?? at), line + below];
    free.set(row, x - 17);
    paint(picture, "path", { class: "stem", d: `M${x} ${y}H${at}` });
    const circle = paint(picture, "circle", { class: item.is_violation ? "number violation" : "number", cx: x, cy: y, r: 8 });
    paint(circle, "title", {}, item.text);
    paint(picture, "text", { class: "digit", x, y: y + 3.5 }, String(item.number));
  }
}

/** @param {Item} item */
function isInView(item) {
  return state.view[0] <= item.at && item.at <= state.view[1];
}

/** Fills a table with events. A row leads to the time of its event. @param {string} id @param {Item[]} items */
function list(id, items) {
  const table = byId(id);
  table.replaceChildren();
  for (const item of items) {
    const row = append(table, "tr");
    const text = item.is_violation ? `${item.text}  ← violation` : item.text;
    for (const cell of [String(item.number ?? ""), `${(item.at / 1e6).toFixed(6)} s`, item.tag, text]) append(row, "td", cell);
    row.classList.toggle("violation", item.is_violation === true);
    row.tabIndex = 0;
    row.onclick = () => {
      const width = Math.min(state.view[1] - state.view[0], scene.view[1] - scene.view[0]);
      show(item.at - width / 2, item.at + width / 2);
      picture.scrollIntoView({ block: "nearest" });
    };
    row.onkeydown = (event) => void (event.key === "Enter" && row.click());
  }
}

/**
 * Lists the events in view that are nearest to the violation, or else to the middle. In the initial view of a run that
 * passed, the list starts at the first fault.
 * @param {Item[]} items
 */
function listEvents(items) {
  const [[from, to], seen] = [state.view, items.filter(isInView)];
  const focus = scene.moment !== null && from <= scene.moment && scene.moment <= to ? scene.moment : (from + to) / 2;
  const before = seen.filter((item) => item.at <= focus).length;
  const startsAtFault = scene.moment === null && from === scene.view[0] && to === scene.view[1];
  const wanted = startsAtFault ? seen.findIndex((item) => item.tag === "fault") : before - MOST_ROWS / 2;
  const first = Math.max(0, Math.min(wanted, seen.length - MOST_ROWS));
  const rows = seen.slice(first, first + MOST_ROWS);
  const part = rows.length < seen.length ? `${rows.length} of ` : "";
  byId("events-title").textContent = `Events in view: ${part}${seen.length}`;
  list("events", rows);
}

function draw() {
  const [items, top] = [scene.items.filter(isShown), 18];
  picture.replaceChildren();
  const { lines, bottom } = drawLanes(top);
  picture.setAttribute("height", String(bottom + 22));
  drawAxis(top, bottom);
  const tooMany = drawShapes(items, lines);
  if (scene.moment !== null && state.view[0] <= scene.moment && scene.moment <= state.view[1]) {
    paint(picture, "path", { class: "moment", d: `M${xOf(scene.moment)} ${top - 8}V${bottom}` });
  }
  drawNumbers(lines);
  const crowded = tooMany > 0 ? [`${tooMany} messages are not drawn. Zoom in or use the search box to see them.`] : [];
  byId("notes").textContent = [...crowded, ...scene.notes].join(" ");
  listEvents(items);
}

let isDue = false;

/** Draws with the next frame, once for all changes until then. */
function redraw() {
  if (isDue) return;
  isDue = true;
  requestAnimationFrame(() => {
    isDue = false;
    draw();
  });
}

/** Shows a time, as far as it lies within the run. @param {number} from @param {number} to */
function show(from, to) {
  const last = Math.max(scene.end * 1.02, scene.view[1]);
  const width = Math.min(Math.max(to - from, NARROWEST), last);
  const start = Math.max(0, Math.min(from, last - width));
  state.view = [start, start + width];
  redraw();
}

/** Zooms around a time: by default the violation if it is in view. @param {number} factor @param {number} [around] */
function zoom(factor, around) {
  const [from, to] = state.view;
  const fixed = around ?? (scene.moment !== null && from <= scene.moment && scene.moment <= to ? scene.moment : (from + to) / 2);
  show(fixed - (fixed - from) * factor, fixed + (to - fixed) * factor);
}

/** @param {number} pixels */
function move(pixels) {
  const [from, to] = state.view;
  const time = (pixels * (to - from)) / (right() - LEFT);
  show(from + time, to + time);
}

/**
 * Adds a checkbox that takes values out of a set of hidden ones.
 * @template T
 * @param {string} id @param {string} text @param {Set<T>} hidden @param {T[]} values
 */
function addFilter(id, text, hidden, ...values) {
  const label = append(byId(id), "label");
  const box = Object.assign(append(label, "input"), { type: "checkbox", name: text, checked: !hidden.has(values[0]) });
  label.append(text);
  box.onchange = () => {
    for (const value of values) {
      if (box.checked) hidden.delete(value);
      else hidden.add(value);
    }
    redraw();
  };
}

function connect() {
  for (const [group, text] of GROUPS) addFilter("groups", text, state.hiddenGroups, group);
  scene.lanes.forEach((lane, number) => void (lane.is_lock || addFilter("hosts", lane.name, state.hiddenLanes, number)));
  const locks = scene.lanes.flatMap((lane, number) => (lane.is_lock ? [number] : []));
  if (locks.length > 0) addFilter("hosts", "locks", state.hiddenLanes, ...locks);
  const search = /** @type {HTMLInputElement} */ (byId("search"));
  search.oninput = () => {
    state.search = search.value.toLowerCase();
    redraw();
  };
  byId("first").onclick = () => show(...scene.view);
  byId("whole").onclick = () => show(0, Infinity);
  byId("in").onclick = () => zoom(0.5);
  byId("out").onclick = () => zoom(2);
  const onWheel = (/** @type {WheelEvent} */ event) => {
    event.preventDefault();
    const [from, to] = state.view;
    const part = (event.clientX - picture.getBoundingClientRect().left - LEFT) / (right() - LEFT);
    if (Math.abs(event.deltaX) > Math.abs(event.deltaY)) move(event.deltaX);
    else zoom(1.25 ** Math.sign(event.deltaY), from + (to - from) * Math.min(Math.max(part, 0), 1));
  };
  picture.addEventListener("wheel", onWheel, { passive: false });
  picture.onpointerdown = (event) => picture.setPointerCapture(event.pointerId);
  picture.onpointermove = (event) => void (picture.hasPointerCapture(event.pointerId) && move(-event.movementX));
  /** @type {Record<string, (() => void) | undefined>} */
  const keys = { ArrowLeft: () => move(-100), ArrowRight: () => move(100), "+": () => zoom(0.5), "-": () => zoom(2) };
  document.onkeydown = (event) => {
    if (event.target !== search && !event.ctrlKey && !event.metaKey && !event.altKey) keys[event.key]?.();
  };
  window.onresize = redraw;
}

document.title = scene.headline;
byId("headline").textContent = scene.headline;
byId("headline").classList.toggle("passed", scene.moment === null);
byId("cause").hidden = scene.cause === null;
byId("cause").textContent = scene.cause === null ? "" : `Cause: ${scene.cause}.`;
byId("about").textContent = [...scene.details, `${scene.plan}. Replay: ${replay}`].join("\n");
byId("hint").textContent = scene.hint;
for (const [name, meaning] of scene.legend) {
  const entry = append(byId("legend"), "span");
  paint(paint(entry, "svg", { class: "picture", width: 18, height: 10, "aria-hidden": "true" }), "rect", { class: name, width: 14, height: 10 });
  entry.append(meaning);
  byId("legend").append(" ");
}
const story = scene.items.filter((item) => (scene.moment === null ? ["fault", "leader", "outage"].includes(item.tag) : item.number));
if (scene.moment === null) byId("story-title").textContent = "Faults and elections";
byId("story-title").hidden = story.length === 0;
list("story", story);
connect();
draw();
