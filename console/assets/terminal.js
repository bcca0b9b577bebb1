// The terminal: draws the frames of views/terminal/screen.rs, and reports keys, text and its size.

import { element, styled } from "./ansi.js";
import { Island } from "./island.js";

const NAMED_KEY = /^(Arrow\w+|Home|End|Page(Up|Down)|Insert|Delete|Backspace|Enter|Tab|Escape|F([1-9]|1[0-2]))$/;
/** The keys that phone keyboards lack. */
const TOUCH_KEYS = [
  ["Esc", { name: "Escape" }], ["Tab", { name: "Tab" }],
  ["^C", { name: "c", control: true }], ["^D", { name: "d", control: true }],
  ["←", { name: "ArrowLeft" }], ["↓", { name: "ArrowDown" }],
  ["↑", { name: "ArrowUp" }], ["→", { name: "ArrowRight" }],
];
const RULER_COLUMNS = 100;
/** Each new size rewraps the screen and makes programs redraw, so intermediate sizes are not reported. */
const RESIZE_DELAY_MS = 100;
const isApple = /Mac|iPhone|iPad/.test(navigator.platform);

/** The key to send, or null if the browser should handle the event, for example by inserting text. */
function terminalKey(event, hasSelection) {
  const { key, code, shiftKey: shift, altKey: alt, ctrlKey: control } = event;
  if (event.isComposing || event.keyCode === 229 || event.metaKey) return null;
  if (NAMED_KEY.test(key)) {
    // These leave the terminal, paste, copy, and scroll.
    const isReserved = (shift && /^(Tab|Insert|Page)/.test(key)) || (control && key === "Insert");
    return isReserved ? null : { name: key, shift, alt, control };
  }
  // AltGr, which Windows reports as Ctrl+Alt, and the Option key of a Mac type characters.
  const isText = event.getModifierState("AltGraph") || (control ? alt && !/^[a-z]$/i.test(key) : !alt || isApple);
  if (isText || [...key].length !== 1) return null;
  // With a layout such as Russian, Ctrl+C is at the position of C.
  const name = control && key > "\x7f" && code.startsWith("Key") ? code[3].toLowerCase() : key;
  const isClipboard = control && !alt && !isApple && (/v/i.test(name) || (/c/i.test(name) && hasSelection));
  return isClipboard ? null : { name, shift, alt, control };
}

/** Characters outside ASCII may come from another font, so each gets a box of its width in columns. */
function drawRow({ runs, wide = "", wraps }) {
  const cell = (text, index) => (index % 2 ? element("span", wide.includes(text) ? "cell wide" : "cell", text) : text);
  const spans = runs.map((run) => styled(run, run.text.split(/([^ -~])/u).map(cell)));
  return element("div", wraps ? "terminal-row wraps" : "terminal-row", ...spans);
}

class Terminal extends Island {
  #scrollback = element("div", "terminal-scrollback");
  #rows = element("div", "terminal-screen");
  #cursor = element("div", "terminal-cursor");
  /** Receives text from keyboards and input methods. It is at the cursor, and visible during a composition. */
  #input = element("textarea");
  #ruler = element("div", "terminal-ruler", "x".repeat(RULER_COLUMNS));
  #active = element("div", "terminal-active", this.#rows, this.#cursor, this.#input);
  #viewport = element("div", "terminal-viewport", this.#scrollback, this.#active, this.#ruler);
  #size = null;
  #resizeTimer;
  #wasConnected = false;

  get #isConnected() {
    return "connected" in this.dataset;
  }

  connectedCallback() {
    if (this.firstChild) return;
    const attributes = {
      "aria-label": "Terminal input", "aria-describedby": "terminal-hint", wrap: "off",
      autocapitalize: "off", autocomplete: "off", autocorrect: "off", spellcheck: "false",
    };
    for (const [name, value] of Object.entries(attributes)) this.#input.setAttribute(name, value);
    this.#viewport.tabIndex = -1;
    this.#viewport.addEventListener("keydown", (event) => this.#keyDown(event));
    this.#viewport.addEventListener("click", () => this.#selection() || this.#focus());
    this.#viewport.addEventListener("copy", (event) => this.#copy(event));
    this.#viewport.addEventListener("paste", (event) => {
      event.preventDefault();
      this.#type({ paste: event.clipboardData.getData("text/plain") });
    });
    this.#input.addEventListener("input", (event) => event.isComposing || this.#flushInput());
    this.#input.addEventListener("compositionstart", () => this.#input.classList.add("composing"));
    this.#input.addEventListener("compositionend", () => this.#flushInput());
    new ResizeObserver(() => {
      clearTimeout(this.#resizeTimer);
      this.#resizeTimer = setTimeout(() => this.#measure(), RESIZE_DELAY_MS);
    }).observe(this.#viewport);
    this.append(this.#viewport, element("div", "terminal-keys", ...TOUCH_KEYS.map((key) => this.#touchKey(...key))));
  }

  #touchKey(label, key) {
    const button = element("button", "small", label);
    button.ariaLabel = key.control ? `Ctrl+${key.name}` : key.name;
    // The keyboard stays open while the text area has the focus.
    button.addEventListener("mousedown", (event) => event.preventDefault());
    button.addEventListener("click", () => this.#type({ key }));
    return button;
  }

  start() {
    this.#size = null;
    this.#measure();
  }

  updated() {
    if (this.#wasConnected && !this.#isConnected && this.contains(document.activeElement)) {
      // The button is not focused, because a further Enter would start another shell.
      this.#viewport.focus({ preventScroll: true });
    }
    this.#input.disabled = !this.#isConnected;
    // Without a session, the viewport takes the text area's place, so that the keyboard can scroll it.
    this.#viewport.tabIndex = this.#isConnected ? -1 : 0;
    if (this.#isConnected && !this.#wasConnected) {
      this.#focus();
      this.scrollIntoView({ block: "nearest" });
    }
    this.#wasConnected = this.#isConnected;
  }

  #measure() {
    const { width, height } = this.#ruler.getBoundingClientRect();
    if (!width) return;
    const columns = Math.floor(this.#viewport.clientWidth / (width / RULER_COLUMNS));
    const rows = Math.floor(this.#viewport.clientHeight / height);
    if (columns === this.#size?.columns && rows === this.#size?.rows) return;
    this.#size = { columns, rows };
    this.#scrollToEnd();
    this.send({ ready: this.#size });
  }

  receive(frame) {
    const { scrollTop, scrollHeight, clientHeight } = this.#viewport;
    const isAtEnd = scrollHeight - scrollTop - clientHeight < 4;
    if (frame.clearsScrollback) this.#scrollback.replaceChildren();
    this.#scrollback.append(...frame.scrolled.map(drawRow));
    const excess = this.#scrollback.childElementCount - this.dataset.maxScrollback;
    for (let removed = 0; removed < excess; removed += 1) this.#scrollback.firstChild.remove();
    this.#scrollback.hidden = frame.isAlternate;
    const rows = [...this.#rows.children];
    rows.slice(frame.height).forEach((row) => row.remove());
    for (const [index, row] of frame.rows) {
      if (rows[index]) rows[index].replaceWith(drawRow(row));
      else this.#rows.append(drawRow(row));
    }
    this.#cursor.hidden = !frame.cursor.isVisible;
    for (const node of [this.#cursor, this.#input]) {
      node.style.setProperty("--column", frame.cursor.column);
      node.style.setProperty("--row", frame.cursor.row);
    }
    if (isAtEnd) this.#scrollToEnd();
    this.send({ ready: this.#size });
  }

  #keyDown(event) {
    if (!this.#isConnected) return;
    const key = terminalKey(event, this.#selection() !== null);
    if (key) {
      event.preventDefault();
      this.#type({ key });
    } else if (event.shiftKey && event.key.startsWith("Page")) {
      event.preventDefault();
      this.#viewport.scrollBy(0, this.#viewport.clientHeight * (event.key === "PageUp" ? -1 : 1));
    } else if (event.ctrlKey && event.shiftKey && event.code === "KeyC") {
      event.preventDefault();
      document.execCommand("copy");
    } else if (!/^(Control|Shift|Alt|Meta|Tab)/.test(event.key) && !event.ctrlKey && !event.metaKey) {
      // After a selection, the text of this key must reach the text area, and not the page's shortcuts.
      event.stopPropagation();
      this.#focus();
    }
  }

  #flushInput() {
    const text = this.#input.value;
    this.#input.value = "";
    this.#input.classList.remove("composing");
    if (text) this.#type({ text });
  }

  #type(message) {
    if (!this.#isConnected) return;
    this.send(message);
    this.#focus();
    this.#scrollToEnd();
  }

  #focus() {
    this.#input.focus({ preventScroll: true });
  }

  #scrollToEnd() {
    this.#viewport.scrollTop = this.#viewport.scrollHeight;
  }

  /** The selected range, if it is in the terminal. */
  #selection() {
    const selection = getSelection();
    const range = selection.isCollapsed ? null : selection.getRangeAt(0);
    return range && this.#viewport.contains(range.commonAncestorContainer) ? range : null;
  }

  /** Joins the rows of a wrapped line, and clears the selection so that the next Ctrl+C interrupts again. */
  #copy(event) {
    const content = this.#selection()?.cloneContents();
    if (!content) return;
    const rows = [...content.querySelectorAll(".terminal-row")];
    const ends = (row) => (row.classList.contains("wraps") || row === rows.at(-1) ? "" : "\n");
    const text = rows.length > 0 ? rows.map((row) => row.textContent + ends(row)).join("") : content.textContent;
    event.clipboardData.setData("text/plain", text);
    event.preventDefault();
    getSelection().removeAllRanges();
    this.#focus();
  }
}

customElements.define("rk-terminal", Terminal);
