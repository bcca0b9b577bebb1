// Colors YAML one line at a time. This is an approximation: the server parses the text.

import { element } from "./ansi.js";
import { Island } from "./island.js";

/** Longer lines are data, such as base64. */
const MAX_COLORED_CHARS = 500;
const QUOTED = String.raw`"(?:[^"\\]|\\.)*"|'[^']*'`;
/** Indentation and dashes, key, colon, value, comment. */
const LINE = new RegExp(
  String.raw`^( *(?:-(?: +|$))*)(?:(${QUOTED}|[^\s#"'{[][^#]*?)(:(?: +|$)))?(${QUOTED}|.*?)((?:(?<!\S)| +)#.*)?$`,
  "s",
);
const LITERAL = /^(-?\d[\d_.]*|true|false|yes|no|on|off|null|~) *$/i;

export const span = (className, ...children) => element("span", className, ...children);

/** Returns the nodes for a line that is not part of a block scalar. */
export function colorLine(line) {
  if (line.length > MAX_COLORED_CHARS) return [line];
  if (/^--- *$/.test(line)) return [span("comment", line)];
  const [, indent, key = "", colon = "", value, comment = ""] = line.match(LINE);
  const kind = LITERAL.test(value) ? "literal" : /^["']/.test(value) ? "string" : "";
  return [span("sign", indent), span("key", key), span("sign", colon), span(kind, value), span("comment", comment)];
}

/** For each line, whether it is the content of a block scalar (`|` or `>`). */
export function blockLines(lines) {
  let keyColumn = Infinity;
  return lines.map((line) => {
    const indent = line.search(/\S/);
    if (indent < 0 || indent > keyColumn) return true;
    const header = line.length > MAX_COLORED_CHARS ? null : line.match(/^( *(?:- +)*)(\S.*: +)?[|>][-+\d]* *$/);
    keyColumn = !header ? Infinity : header[2] ? header[1].length : indent;
    return false;
  });
}

/** Shows the YAML in its attribute `data-text`. */
class YamlText extends Island {
  updated() {
    if (this.textContent === this.dataset.text) return;
    const lines = this.dataset.text.split("\n").slice(0, -1);
    const isInBlock = blockLines(lines);
    this.replaceChildren(...lines.map((line, at) => span("", ...(isInBlock[at] ? [line] : colorLine(line)), "\n")));
  }
}

customElements.define("yaml-text", YamlText);
