// The time axis of the timeline's chart, in the browser's time zone, and dragging to zoom. See views/timeline/chart.rs.

import { navigate } from "./connection.js";

const [SECOND, MINUTE, HOUR, DAY] = [1000, 60_000, 3_600_000, 86_400_000];
const STEPS = [
  ...[1, 2, 5, 10, 15, 30].map((n) => n * SECOND),
  ...[1, 2, 5, 10, 15, 30].map((n) => n * MINUTE),
  ...[1, 2, 3, 6, 12].map((n) => n * HOUR),
  ...[1, 2, 7, 14, 30, 90, 180].map((n) => n * DAY),
];
const MIN_TICK_DISTANCE_PX = 72;
const MIN_DRAG_PX = 6;

const format = (options) => new Intl.DateTimeFormat(undefined, { hourCycle: "h23", ...options }).format;
const asDay = format({ month: "short", day: "numeric" });
const asMinute = format({ timeStyle: "short" });
const asSecond = format({ timeStyle: "medium" });

/** The times between `start` and `end` at which the local clock shows a multiple of `step`. */
function* ticks(start, end, step) {
  const offset = (time) => new Date(time).getTimezoneOffset() * MINUTE;
  for (let local = Math.floor((start - offset(start)) / step) * step; ; local += step) {
    const time = local + offset(local + offset(start));
    if (time > end) return;
    if (time >= start) yield { time, isMidnight: local % DAY === 0 };
  }
}

/** It lies behind the lanes and has their width. Its content is in a shadow tree, which a new page leaves alone. */
class Axis extends HTMLElement {
  static observedAttributes = ["data-start", "data-end"];
  #ticks = document.createElement("div");
  #selection = this.#part("selection");
  #period = this.#part("period");
  #resizes = new ResizeObserver(() => this.#draw());
  #listeners;
  /** Where the button went down, while it is down. */
  #anchor = null;

  constructor() {
    super();
    this.#selection.hidden = true;
    this.#selection.append(this.#period);
    this.attachShadow({ mode: "open" }).append(this.#ticks, this.#selection);
  }

  connectedCallback() {
    this.#resizes.observe(this);
    this.#listeners = new AbortController();
    const on = (target, type, listener) => target.addEventListener(type, listener, { signal: this.#listeners.signal });
    on(this.parentElement, "pointerdown", (event) => this.#press(event));
    on(this.parentElement, "dragstart", (event) => event.preventDefault());
    on(window, "pointermove", (event) => this.#move(event));
    on(window, "pointerup", (event) => this.#release(event));
    on(window, "pointercancel", () => this.#cancel());
    on(window, "keydown", (event) => event.key === "Escape" && this.#cancel());
  }

  disconnectedCallback() {
    this.#resizes.disconnect();
    this.#listeners.abort();
  }

  attributeChangedCallback() {
    if (this.isConnected) this.#draw();
  }

  get #range() {
    return [Date.parse(this.dataset.start), Date.parse(this.dataset.end)];
  }

  #part(name) {
    const element = document.createElement("div");
    element.part = name;
    return element;
  }

  #draw() {
    const [start, end] = this.#range;
    const shortest = ((end - start) * MIN_TICK_DISTANCE_PX) / this.clientWidth;
    const step = STEPS.find((step) => step >= shortest) ?? STEPS.at(-1);
    const elements = [...ticks(start, end, step)].map(({ time, isMidnight }) => {
      const [tick, label] = [this.#part("tick"), this.#part("label")];
      label.textContent = (isMidnight ? asDay : step < MINUTE ? asSecond : asMinute)(time);
      tick.style.left = `${(100 * (time - start)) / (end - start)}%`;
      tick.append(label);
      return tick;
    });
    this.#ticks.replaceChildren(...elements);
  }

  /** The dragged part of the axis as two fractions, and its times in whole seconds. */
  #dragged(event) {
    const { left, width } = this.getBoundingClientRect();
    const [start, end] = this.#range;
    const fraction = (x) => Math.min(1, Math.max(0, (x - left) / width));
    const [from, to] = [this.#anchor, event.clientX].map(fraction).sort((a, b) => a - b);
    const seconds = (fraction) => (start + fraction * (end - start)) / SECOND;
    return { from, to, since: Math.floor(seconds(from)) * SECOND, until: Math.ceil(seconds(to)) * SECOND };
  }

  #press(event) {
    if (event.button === 0 && event.clientX >= this.getBoundingClientRect().left) this.#anchor = event.clientX;
  }

  #move(event) {
    if (this.#anchor === null) return;
    this.#selection.hidden = Math.abs(event.clientX - this.#anchor) < MIN_DRAG_PX;
    if (this.#selection.hidden) return;
    // The click that ends the drag must not follow a link.
    this.parentElement.setPointerCapture(event.pointerId);
    const { from, to, since, until } = this.#dragged(event);
    Object.assign(this.#selection.style, { left: `${100 * from}%`, width: `${100 * (to - from)}%` });
    this.#period.textContent = `${asSecond(since)} – ${asSecond(until)}`;
  }

  #release(event) {
    const dragged = this.#selection.hidden ? null : this.#dragged(event);
    this.#cancel();
    if (!dragged || dragged.from === dragged.to) return;
    const url = new URL(location);
    const text = (time) => new Date(time).toISOString().replace(".000", "");
    url.searchParams.set("since", text(Math.min(dragged.since, Math.floor(Date.now() / SECOND - 1) * SECOND)));
    url.searchParams.set("until", text(dragged.until));
    url.searchParams.delete("page");
    navigate(url);
  }

  #cancel() {
    this.#anchor = null;
    this.#selection.hidden = true;
  }
}

customElements.define("rk-axis", Axis);
