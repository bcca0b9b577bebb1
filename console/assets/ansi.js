// Draws the styled text of src/ansi.rs.

const ATTRIBUTES = ["bold", "faint", "italic", "underline", "strikethrough"];

/** Creates an element with a class and children. Strings among the children become text nodes. */
export function element(tag, className, ...children) {
  const created = document.createElement(tag);
  if (className) created.className = className;
  created.append(...children);
  return created;
}

/** Wraps nodes in the style of a run. */
export function styled(run, children) {
  const classes = ATTRIBUTES.filter((name) => run[name]).map((name) => `ansi-${name}`);
  const span = element("span", classes.join(" "), ...children);
  let { foreground, background } = run;
  if (run.inverse) {
    [foreground, background] = [background ?? "var(--ansi-background)", foreground ?? "var(--ansi-foreground)"];
  }
  if (foreground) span.style.color = foreground;
  if (background) span.style.backgroundColor = background;
  return span;
}
