// The editor's text area. It owns the user's text, and sends all of it with each message. See views/editor/session.rs.
//
// Buttons around it work through `data-editor`, and the buttons with `data-line` are the problems that it marks.

import { notify } from "./connection.js";
import { loadDraft, saveDraft } from "./drafts.js";
import { Island } from "./island.js";
import { blockLines, colorLine, span } from "./yaml.js";

const CHECK_DELAY_MS = 300;
const INDENT = "  ";
/** Above this length, the browser's own editing command takes seconds. */
const MAX_UNDOABLE_CHARS = 50_000;

class YamlEditor extends Island {
  /** The live object as it was loaded: its text, and the version that the server compares with. */
  #original = "";
  #base = "";
  /** The `data-version` for which the object was last requested. */
  #requested = null;
  #area;
  #lines = [""];
  #inBlock = [];
  #marks = new Map();
  #checkTimer;
  #tabLeaves = true;
  #usedApplyButton = null;

  get #isChanged() {
    return this.#area.value !== this.#original;
  }

  start() {
    if (!this.#area) this.#setUp();
    this.#requested = null;
    if (this.#isChanged) this.#sendDraft("edit");
  }

  updated() {
    const { version, locked } = this.dataset;
    this.#area.readOnly = locked !== undefined;
    if (version && version !== this.#requested && !this.#isChanged) {
      this.#requested = version;
      this.send({ type: "load" });
    }
    // Of several problems in one line, the first is marked.
    const problems = [...this.closest(".editor").querySelectorAll("[data-line]")].reverse();
    this.#marks = new Map(problems.map((button) => [Number(button.dataset.line), button]));
    this.#draw();
  }

  receive(update) {
    const area = this.#area;
    if (update.type === "append") {
      const before = area.value.trim() ? `${area.value.endsWith("\n") ? "" : "\n"}---\n` : "";
      const firstLine = (area.value + before).split("\n").length;
      this.#insert(`${before}${update.text.replace(/\n?$/, "\n")}`, area.value.length, area.value.length);
      this.#goTo(firstLine, 1);
    } else if (update.type === "replace") {
      if (area.value !== update.old) return;
      if (!this.#isChanged) this.#original = update.new;
      this.#setText(update.new);
      this.#sendDraft("edit");
    } else if (update.type === "applied" || !this.#isChanged) {
      [this.#original, this.#base] = [update.text, update.base];
      this.#setText(update.text);
    } else {
      this.#requested = null;
      this.#sendDraft("edit");
    }
  }

  #setUp() {
    const area = (this.#area = this.querySelector("textarea"));
    const draft = loadDraft(this.dataset.draft);
    if (draft) [this.#original, this.#base] = [draft.original, draft.base];
    this.#setText(draft?.text ?? "");
    area.addEventListener("input", () => {
      this.#onChange();
      clearTimeout(this.#checkTimer);
      this.#checkTimer = setTimeout(() => this.#sendDraft("edit"), CHECK_DELAY_MS);
    });
    area.addEventListener("scroll", () => this.#draw());
    area.addEventListener("keydown", (event) => this.#onKey(event));
    // Tab passes through the text area until the user works in it.
    area.addEventListener("blur", () => (this.#tabLeaves = true));
    area.addEventListener("click", () => (this.#tabLeaves = false));
    new ResizeObserver(() => this.#draw()).observe(area);
    this.querySelector("input").addEventListener("change", ({ target }) => {
      this.openFiles([...target.files]);
      target.value = "";
    });
  }

  /** Handles a click on a button with `data-editor` or `data-line`. */
  press(button) {
    const { editor: type, line, column } = button.dataset;
    if (line) {
      this.#goTo(Number(line), Number(column));
    } else if (type === "open") {
      this.querySelector("input").click();
    } else if (type === "discard") {
      if (!this.#isChanged || !confirm("Discard your changes?")) return;
      this.#setText(this.#original);
      this.#sendDraft("edit");
      this.updated();
    } else if (button !== this.#usedApplyButton) {
      // Each plan has its own Apply button.
      if (type === "apply") [this.#usedApplyButton, this.#area.readOnly] = [button, true];
      this.#sendDraft(type);
    }
  }

  /** Adds the files as further documents. The server decodes them, as `rkubectl apply` would. */
  async openFiles(files) {
    if (this.dataset.version !== undefined) return notify("Files can be opened only in the editor for new manifests.");
    for (const file of files) {
      try {
        if (file.size > Number(this.dataset.maxBytes)) throw new Error("it exceeds the size limit; use rkubectl");
        const bytes = Array.from(new Uint8Array(await file.arrayBuffer()), (byte) => String.fromCharCode(byte));
        this.send({ type: "file", name: file.name, base64: btoa(bytes.join("")) });
      } catch (error) {
        notify(`Failed to open ${file.name}: ${error.message}`);
      }
    }
  }

  #sendDraft(type) {
    clearTimeout(this.#checkTimer);
    // The server rejects a text above the limit, and needs no more of it for that.
    const text = this.#area.value.slice(0, Number(this.dataset.maxBytes) + 1).toWellFormed();
    this.send({ type, text, base: this.#base });
  }

  #setText(text) {
    const { value, selectionStart, scrollTop } = this.#area;
    if (text !== value) {
      this.#area.value = text;
      this.#area.setSelectionRange(selectionStart, selectionStart);
      this.#area.scrollTop = scrollTop;
    }
    this.#onChange();
  }

  #onChange() {
    const text = this.#area.value;
    saveDraft(this.dataset.draft, this.#isChanged ? { text, original: this.#original, base: this.#base } : null);
    this.#lines = text.split("\n");
    this.#inBlock = blockLines(this.#lines);
    this.#draw();
  }

  /** Replaces a range as if the user had typed, so that Ctrl+Z reverts it. */
  #insert(text, start, end) {
    this.#area.focus();
    this.#area.setSelectionRange(start, end);
    if (text.length <= MAX_UNDOABLE_CHARS && document.execCommand("insertText", false, text)) return;
    this.#area.setRangeText(text, start, end, "end");
    this.#area.dispatchEvent(new Event("input"));
  }

  #onKey(event) {
    const { key, shiftKey, ctrlKey, metaKey, altKey, isComposing } = event;
    const { value, selectionStart: start, selectionEnd: end, readOnly } = this.#area;
    const tabLeaves = this.#tabLeaves;
    if (key !== "Shift") this.#tabLeaves = key === "Escape";
    if (isComposing || readOnly || altKey) return;
    const lineStart = start && value.lastIndexOf("\n", start - 1) + 1;
    if (key === "Enter" && (ctrlKey || metaKey)) {
      this.#sendDraft("plan");
    } else if (key === "Enter") {
      const before = value.slice(lineStart, start);
      const indent = " ".repeat(before.match(/^ *(- +(?=\S+:( |$)))?/)[0].length);
      this.#insert(`\n${indent}${/:( [|>][+-]?)? *$/.test(before) ? INDENT : ""}`, start, end);
    } else if (key !== "Tab" || tabLeaves || ctrlKey) {
      return;
    } else if (start === end && !shiftKey) {
      this.#insert(INDENT, start, end);
    } else {
      const lineEnd = `${value}\n`.indexOf("\n", Math.max(start, end - 1));
      const old = value.slice(lineStart, lineEnd);
      const shifted = shiftKey ? old.replace(/^ {1,2}/gm, "") : old.replace(/^(?=.)/gm, INDENT);
      if (shifted !== old) this.#insert(shifted, lineStart, lineEnd);
      const caret = Math.max(lineStart, start + shifted.length - old.length);
      this.#area.setSelectionRange(...(start === end ? [caret, caret] : [lineStart, lineStart + shifted.length]));
    }
    event.preventDefault();
  }

  get #lineHeight() {
    return parseFloat(getComputedStyle(this.#area).lineHeight);
  }

  #goTo(line, column) {
    const before = this.#lines.slice(0, line - 1).reduce((length, text) => length + text.length + 1, 0);
    const offset = before + [...(this.#lines[line - 1] ?? "")].slice(0, column - 1).join("").length;
    this.#area.setSelectionRange(offset, offset);
    this.#area.focus();
    this.#area.scrollTo(0, line * this.#lineHeight - this.#area.clientHeight / 3);
    this.#tabLeaves = false;
  }

  /** Draws the visible lines behind the text area, whose own text is transparent. */
  #draw() {
    const { scrollTop, scrollLeft, clientHeight } = this.#area;
    const height = this.#lineHeight;
    const first = Math.max(0, Math.floor(scrollTop / height) - 1);
    const rows = this.#lines.slice(first, first + Math.ceil(clientHeight / height) + 2).map((text, index) => {
      const number = first + index + 1;
      const mark = this.#marks.get(number);
      const code = span("code", ...(this.#inBlock[number - 1] ? [text] : colorLine(text)));
      if (mark) code.append(span("hint", mark.querySelector("span").lastChild.data.split("\n")[0]));
      return span(mark ? `marked ${mark.parentElement.className}` : "", span("number", number), code);
    });
    const lines = this.querySelector(".lines");
    lines.replaceChildren(...rows);
    lines.style.setProperty("--left", `${-scrollLeft}px`);
    lines.style.setProperty("--top", `${first * height - scrollTop}px`);
  }
}

customElements.define("yaml-editor", YamlEditor);

const editor = () => document.querySelector("yaml-editor");

addEventListener("click", ({ target }) => {
  const button = target.closest(".editor :is([data-editor], [data-line])");
  if (button) editor().press(button);
});

// A file can be dropped anywhere on the page, where the browser would otherwise open it.
for (const type of ["dragover", "drop"]) {
  addEventListener(type, (event) => {
    if (!editor() || !event.dataTransfer.types.includes("Files")) return;
    event.preventDefault();
    if (type === "drop") editor().openFiles([...event.dataTransfer.files]);
  });
}
