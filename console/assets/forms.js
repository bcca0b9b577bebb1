// What links, buttons and forms do.
//
//   a[href^="/"]                     shows that page
//   form[data-query]                 copies its fields to the URL's query; a value of the attribute replaces the path
//   button[data-to][data-message]    sends the message, which is JSON, to a source
//   form[data-to][data-message]      sends the message with the fields added; with data-live, at each input
//   dialog[data-to][data-message]    sends the message instead of closing on Escape
//   button[data-copy]                copies the text of the element before it

import { navigate, notify, send } from "./connection.js";

addEventListener("click", (event) => {
  // The second click of a double click would hit a button that the user has not seen yet.
  if (event.detail > 1 && event.target.closest("dialog button")) return event.preventDefault();
  const link = event.target.closest("a[href^='/']");
  const isPlain = !(event.ctrlKey || event.metaKey || event.shiftKey || event.altKey || event.defaultPrevented);
  if (link && isPlain) {
    event.preventDefault();
    navigate(link.getAttribute("href"));
  }
  if (event.target.closest(".skip")) {
    event.preventDefault();
    document.querySelector("main h1")?.focus();
  }
  const button = event.target.closest("button[data-to]");
  if (button) send(button.dataset.to, JSON.parse(button.dataset.message));
  const copied = event.target.closest("[data-copy]")?.previousElementSibling.textContent;
  if (copied) {
    navigator.clipboard.writeText(copied).then(
      () => notify("Copied"),
      (error) => notify(`Failed to copy: ${error.message}`),
    );
  }
});

/** A checkbox that is not checked has an empty value. */
function fields(form) {
  const names = [...form.querySelectorAll("[name]")].map((field) => field.name);
  const data = new FormData(form);
  return Object.fromEntries(names.map((name) => [name, data.get(name) ?? ""]));
}

function submitQuery(form, { replace }) {
  const url = new URL(form.dataset.query || location.pathname + location.search, location);
  url.searchParams.delete("page");
  for (const [name, value] of Object.entries(fields(form))) {
    if (value) url.searchParams.set(name, value);
    else url.searchParams.delete(name);
  }
  navigate(url, { replace });
}

function submitMessage(form, extra) {
  send(form.dataset.to, { ...JSON.parse(form.dataset.message ?? "{}"), ...fields(form), ...extra });
}

const isTyped = (field) => field.matches("input:is([type=search], [type=text], :not([type])):not([data-on-change])");

addEventListener("input", ({ target }) => {
  if (target.form?.matches("[data-query]") && isTyped(target)) submitQuery(target.form, { replace: true });
  if (target.form?.matches("[data-to][data-live]")) submitMessage(target.form, { submitted: false });
});

addEventListener("change", ({ target }) => {
  if (target.form?.matches("[data-query]") && !isTyped(target)) submitQuery(target.form, { replace: false });
});

addEventListener("submit", (event) => {
  event.preventDefault();
  const form = event.target;
  if (form.matches("[data-query]")) submitQuery(form, { replace: false });
  if (form.matches("[data-to]")) submitMessage(form, form.matches("[data-live]") ? { submitted: true } : {});
});

addEventListener("keydown", (event) => {
  const dialog = document.querySelector("dialog[data-to][open]");
  if (dialog && event.key === "Escape") {
    event.preventDefault();
    send(dialog.dataset.to, JSON.parse(dialog.dataset.message));
  }
  const search = document.querySelector("main input[type=search]");
  if (search && event.key === "/" && !event.target.matches("input, textarea, select")) {
    event.preventDefault();
    search.focus();
  }
});
