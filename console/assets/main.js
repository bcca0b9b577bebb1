// Shows the pages that the server sends, and manages focus, scrolling, dialogs and islands around them.

import { connect, connection } from "./connection.js";
import "./forms.js";
import { morph } from "./morph.js";
import { updateTimes } from "./time.js";

const root = document.getElementById("page");
/** The latest page, until the next frame shows it. */
let pending = null;
let shownPath = null;
let hasNavigated = false;
let startedIslands = new WeakSet();
/** The element that had the focus before a dialog opened. */
let dialogOpener = null;

function show() {
  if (!pending) return;
  document.title = pending.title;
  morph(root, pending.html);
  pending = null;
  updateTimes();
  if (hasNavigated) finishNavigation();
  shownPath = location.pathname;
  updateDialog();
  for (const island of root.querySelectorAll("[data-island]")) {
    if (!startedIslands.has(island)) island.start();
    startedIslands.add(island);
    island.updated();
  }
}

function finishNavigation() {
  hasNavigated = false;
  root.querySelectorAll("form[data-query]").forEach((form) => form.reset());
  if (location.pathname === shownPath && !history.state) return;
  scrollTo(0, history.state?.scrollY ?? 0);
  // Screen readers announce the new page, and Tab continues in it.
  if (location.pathname !== shownPath) root.querySelector("h1")?.focus({ preventScroll: true });
}

function updateDialog() {
  const dialog = root.querySelector("dialog");
  if (dialog && !dialog.open) {
    dialogOpener ??= document.activeElement;
    dialog.showModal();
  } else if (dialog && !dialog.contains(document.activeElement)) {
    (dialog.querySelector("[autofocus]") ?? dialog.querySelector("button"))?.focus();
  } else if (!dialog) {
    dialogOpener?.focus();
    dialogOpener = null;
  }
}

connection.addEventListener("page", ({ detail }) => {
  if (!pending) requestAnimationFrame(show);
  pending = detail;
});

connection.addEventListener("island", ({ detail }) => {
  show();
  root.querySelector(`[data-island="${CSS.escape(detail.island)}"]`)?.receive(detail.data);
});

connection.addEventListener("navigated", ({ detail }) => {
  pending = null;
  hasNavigated = !detail.isTyping;
});

connection.addEventListener("connected", () => (startedIslands = new WeakSet()));

history.scrollRestoration = "manual";
connect();
