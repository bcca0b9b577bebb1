// Changes the DOM to match new HTML. Elements that stay keep their focus, selection and scroll position.

// This is the only place where text becomes markup. The Content-Security-Policy allows no other.
const policy = globalThis.trustedTypes?.createPolicy("page", { createHTML: (html) => html });

export function morph(root, html) {
  const template = document.createElement("template");
  template.innerHTML = policy?.createHTML(html) ?? html;
  morphChildren(root, template.content);
}

/** Siblings with the same identity are matched in order. */
function identity(node) {
  const key = node.dataset?.island ?? node.dataset?.key ?? node.getAttribute?.("id") ?? "";
  return `${node.nodeName} ${key}`;
}

function morphChildren(parent, wanted) {
  const unmatched = new Map();
  for (let child = parent.lastChild; child; child = child.previousSibling) {
    const key = identity(child);
    if (unmatched.has(key)) unmatched.get(key).push(child);
    else unmatched.set(key, [child]);
  }
  const pairs = [...wanted.childNodes].map((child) => [unmatched.get(identity(child))?.pop(), child]);
  // Removing first avoids moves, and an element that is moved loses its focus.
  for (const children of unmatched.values()) children.forEach((child) => child.remove());
  let next = parent.firstChild;
  for (const [existing, child] of pairs) {
    if (existing && existing === next) next = next.nextSibling;
    else parent.insertBefore(existing ?? child, next);
    if (existing) morphNode(existing, child);
  }
}

function morphNode(node, wanted) {
  if (node.nodeType !== Node.ELEMENT_NODE) {
    if (node.data !== wanted.data) node.data = wanted.data;
    return;
  }
  // The browser or the user sets these attributes.
  const isLocal = (name) =>
    name === "open" || name === "style" || (name === "title" && node.localName === "time");
  for (const name of node.getAttributeNames()) {
    if (!wanted.hasAttribute(name) && !isLocal(name)) setAttribute(node, name, null);
  }
  for (const { name, value } of wanted.attributes) {
    if (node.getAttribute(name) !== value && !isLocal(name)) setAttribute(node, name, value);
  }
  if (!node.matches("[data-island], time[data-format]")) morphChildren(node, wanted);
}

/** A field that the user has changed no longer follows its attributes, so its properties are set as well. */
function setAttribute(node, name, value) {
  if (value === null) node.removeAttribute(name);
  else node.setAttribute(name, value);
  if (name === "checked" || name === "selected") node[name] = value !== null;
  if (name === "value" && node.localName === "input" && node !== document.activeElement) node.value = value ?? "";
}
