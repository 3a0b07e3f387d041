// Makes an element equal to its new version with few changes, so that focus, selection and unfolded details stay.

/** @typedef {Map<Node, Element>} Held The elements that stay as they are, by the node whose place each takes in the new version. */

/** The attributes that the user or the script sets, and that a new version therefore does not remove. */
const OWN_ATTRIBUTES = ["open", "aria-disabled"];

/** Returns what a node has in common with its other versions. Siblings of one kind are told apart by their order. @param {Node} node */
function kindOf(node) {
  if (!(node instanceof Element)) return node.nodeName;
  const key = node.getAttribute("data-key") ?? node.getAttribute("id") ?? node.getAttribute("name") ?? node.classList[0];
  return `${node.nodeName} ${key}`;
}

/** Makes `old` equal to `fresh`, except for the `held` elements. @param {Node} old @param {Node} fresh @param {Held} held */
function morph(old, fresh, held) {
  if (old.isEqualNode(fresh) && !heldIn(fresh, held)) return;
  if (!(old instanceof Element && fresh instanceof Element)) {
    old.nodeValue = fresh.nodeValue;
    return;
  }
  for (const name of old.getAttributeNames()) {
    if (!OWN_ATTRIBUTES.includes(name) && !fresh.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);

  const pairs = pairChildren(old, fresh, held);
  for (const child of [...old.childNodes]) if (!pairs.has(child)) child.remove();
  let next = old.firstChild;
  for (const child of pairs.keys()) {
    // A node that moves loses its focus and its undo history, so the others move around the focused one.
    const stays = child === next || (child.parentNode === old && child.contains(document.activeElement));
    if (stays) next = child.nextSibling;
    else old.insertBefore(child, next);
  }
  for (const [child, version] of pairs) if (!held.has(version)) morph(child, version, held);
}

/** Returns a held element whose place is within a node of the new version. @param {Node} fresh @param {Held} held */
function heldIn(fresh, held) {
  for (const [place, element] of held) if (fresh.contains(place)) return element;
}

/**
 * Chooses a node for each child of `fresh`: a held element, a child of `old`, or a copy. Returns the chosen nodes in order,
 * each with its new version.
 * @param {Element} old
 * @param {Element} fresh
 * @param {Held} held
 */
function pairChildren(old, fresh, held) {
  const elements = [...held.values()];
  /** @type {Node[]} The children that contain a held element. They are paired only with the nodes that contain its place. */
  const reserved = [];
  /** @type {Map<string, Node[]>} The other children in order, by their kind. */
  const free = new Map();
  for (const child of old.childNodes) {
    if (elements.some((element) => child.contains(element))) reserved.push(child);
    else if (free.has(kindOf(child))) free.get(kindOf(child))?.push(child);
    else free.set(kindOf(child), [child]);
  }

  /** @type {Map<Node, Node>} */
  const pairs = new Map();
  for (const version of fresh.childNodes) {
    const element = heldIn(version, held);
    const fits = (/** @type {Node} */ child) =>
      child !== element && child.contains(element ?? null) && kindOf(child) === kindOf(version) && !pairs.has(child);
    const chosen = held.get(version) ?? (element ? reserved.find(fits) : free.get(kindOf(version))?.shift());
    // The copy of a held element's ancestor starts empty, so that it never contains a second version of that element.
    pairs.set(chosen ?? document.importNode(version, !element), version);
  }
  return pairs;
}
