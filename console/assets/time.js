// Writes the text of `<time data-format>` elements. See `ui::age` and `ui::clock`.

const timeOfDay = new Intl.DateTimeFormat(undefined, { timeStyle: "medium", hourCycle: "h23" });
const day = new Intl.DateTimeFormat(undefined, { month: "short", day: "numeric" });
const full = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "long", hourCycle: "h23" });

const formats = {
  age(time) {
    const seconds = Math.max(0, (Date.now() - time) / 1000);
    const units = [["d", 86400], ["h", 3600], ["m", 60]];
    const [unit, size] = units.find(([, size]) => seconds >= 2 * size) ?? ["s", 1];
    return `${Math.floor(seconds / size)}${unit}`;
  },
  clock(time) {
    const isToday = time.toDateString() === new Date().toDateString();
    return isToday ? timeOfDay.format(time) : `${day.format(time)} ${timeOfDay.format(time)}`;
  },
};

export function updateTimes() {
  for (const element of document.querySelectorAll("time[data-format]")) {
    const time = new Date(element.dateTime);
    if (Number.isNaN(time.getTime())) continue;
    const text = formats[element.dataset.format](time);
    if (element.textContent !== text) element.textContent = text;
  }
}

addEventListener("pointerover", ({ target }) => {
  if (target.matches?.("time[data-format]")) target.title = full.format(new Date(target.dateTime));
});

setInterval(() => document.hidden || updateTimes(), 1000);
