// The merged log: keeps the lines of views/logs in the order of their times, and searches them.

import { element, styled } from "./ansi.js";
import { Island } from "./island.js";

const timeFormat = new Intl.DateTimeFormat(undefined, {
  month: "short", day: "2-digit", hour: "2-digit", minute: "2-digit", second: "2-digit",
  fractionalSecondDigits: 3, hourCycle: "h23",
});

/** The start and the end of each match in a line. */
function findMatches(line, pattern) {
  const text = line.runs.map((run) => run.text).join("");
  return [...text.matchAll(pattern)].map((match) => [match.index, match.index + match[0].length]);
}

/** A match may span several runs. */
function drawText(line, matches) {
  let offset = 0;
  const nodes = line.runs.map((run) => {
    const parts = [];
    let position = 0;
    for (const match of matches) {
      const [start, end] = match.map((index) => Math.min(Math.max(index - offset, 0), run.text.length));
      if (start === end) continue;
      parts.push(run.text.slice(position, start), element("mark", "", run.text.slice(start, end)));
      position = end;
    }
    offset += run.text.length;
    return styled(run, [...parts, run.text.slice(position)]);
  });
  if (line.note) nodes.push(element("span", "log-note", line.note));
  return nodes;
}

class Log extends Island {
  #list = element("div", "log-lines");
  #viewport = element("div", "log-viewport", this.#list);
  #count = element("span");
  #jump = element("button", "small", "Jump to the end");
  #lines = [];
  /** Lines that would remove others while the user is reading those. */
  #held = [];
  #generation;
  #search = "";
  #pattern = null;
  #isFollowing = true;
  #lastScrollTop = 0;

  connectedCallback() {
    if (this.firstChild) return;
    Object.assign(this.#viewport, { tabIndex: 0, role: "log", ariaLabel: "Log lines", ariaLive: "off" });
    this.#viewport.addEventListener("scroll", () => this.#scrolled());
    this.addEventListener("copy", (event) => this.#copy(event));
    this.#jump.addEventListener("click", () => {
      this.#follow();
      this.#viewport.focus();
    });
    new ResizeObserver(() => this.#refresh()).observe(this.#viewport);
    this.append(this.#viewport, element("div", "log-footer", this.#count, this.#jump));
  }

  start() {
    this.#generation = undefined;
  }

  updated() {
    const { generation, search } = this.dataset;
    if (generation && generation !== this.#generation) {
      [this.#generation, this.#lines, this.#held, this.#isFollowing] = [generation, [], [], true];
      this.#list.replaceChildren();
      this.send("ready");
    }
    if (search !== this.#search) {
      this.#search = search;
      this.#pattern = search ? new RegExp(search.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&"), "giu") : null;
      this.#lines.forEach((line) => this.#filter(line));
      this.#follow();
    }
    this.#refresh();
  }

  receive(lines) {
    this.#scrolled();
    const maxLines = Number(this.dataset.maxLines);
    if (this.#isFollowing || (this.#held.length === 0 && this.#lines.length + lines.length <= maxLines)) {
      this.#insert(lines);
    } else {
      this.#held = this.#held.concat(lines).slice(-maxLines);
    }
    this.#refresh();
    this.send("ready");
  }

  #insert(lines) {
    for (const line of lines) {
      const index = this.#lines.findLastIndex((other) => other.time <= line.time) + 1;
      const source = element("span", `log-source color-${line.color}`, element("bdi", "", line.source));
      const time = element("span", "log-time", timeFormat.format(new Date(line.time)));
      line.node = element("div", "log-line", time, source, element("span", "log-text"));
      [source.title, time.title] = [line.source, line.time];
      this.#filter(line);
      this.#list.insertBefore(line.node, this.#lines[index]?.node ?? null);
      this.#lines.splice(index, 0, line);
    }
    for (const line of this.#lines.splice(0, this.#lines.length - this.dataset.maxLines)) line.node.remove();
    const width = this.#lines.reduce((widest, line) => Math.max(widest, line.source.length), 0);
    this.#list.style.setProperty("--source-width", `${width}ch`);
  }

  #filter(line) {
    const matches = this.#pattern ? findMatches(line, this.#pattern) : [];
    line.isMatch = matches.length > 0;
    // A note on its own stays, because it may report skipped lines that would have matched.
    line.node.hidden = this.#pattern !== null && !line.isMatch && !(line.note && line.runs.length === 0);
    if (!line.node.hidden) line.node.lastChild.replaceChildren(...drawText(line, matches));
  }

  /** The browser would put each column on a line of its own. */
  #copy(event) {
    const rows = [...getSelection().getRangeAt(0).cloneContents().querySelectorAll(".log-line:not([hidden])")];
    if (rows.length === 0) return;
    const columns = "timestamps" in this.dataset ? ".log-time, .log-source, .log-text" : ".log-source, .log-text";
    const text = (row) => Array.from(row.querySelectorAll(columns), (column) => column.textContent).join(" ");
    event.clipboardData.setData("text/plain", rows.map(text).join("\n"));
    event.preventDefault();
  }

  #scrolled() {
    const { scrollTop, scrollHeight, clientHeight } = this.#viewport;
    const isAtEnd = scrollHeight - scrollTop - clientHeight < 4;
    const hasMovedUp = scrollTop < this.#lastScrollTop;
    this.#lastScrollTop = scrollTop;
    if (isAtEnd && !this.#isFollowing) {
      this.#follow();
    } else if (!isAtEnd && hasMovedUp) {
      this.#isFollowing = false;
      this.#refresh();
    }
  }

  #follow() {
    this.#isFollowing = true;
    this.#insert(this.#held.splice(0));
    this.#refresh();
  }

  #refresh() {
    const total = this.#lines.length;
    const parts = [`${total >= this.dataset.maxLines ? "The last " : ""}${total} ${total === 1 ? "line" : "lines"}`];
    if (this.#pattern) parts.push(`${this.#lines.filter((line) => line.isMatch).length} matching`);
    if (this.#held.length > 0) parts.push(`${this.#held.length} newer`);
    parts.push(this.#isFollowing ? "following" : "paused");
    this.#count.textContent = parts.join(" · ");
    this.#jump.hidden = this.#isFollowing;
    if (!this.#isFollowing) return;
    this.#viewport.scrollTop = this.#viewport.scrollHeight;
    this.#lastScrollTop = this.#viewport.scrollTop;
  }
}

customElements.define("rk-log", Log);

/** A button that saves the text which its source sends. */
class Download extends Island {
  #button = element("button", "", "Download");
  #parts = [];

  connectedCallback() {
    if (this.firstChild) return;
    this.#button.type = "button";
    this.#button.addEventListener("click", () => {
      this.#button.disabled = true;
      this.send({});
    });
    this.append(this.#button);
  }

  start() {
    this.#parts = [];
    this.#button.disabled = false;
  }

  receive({ text, isComplete }) {
    if (!isComplete) return this.#parts.push(text);
    const href = URL.createObjectURL(new Blob(this.#parts, { type: "text/plain" }));
    Object.assign(element("a"), { href, download: this.dataset.name }).click();
    setTimeout(() => URL.revokeObjectURL(href), 60_000);
    this.start();
  }
}

customElements.define("rk-download", Download);
