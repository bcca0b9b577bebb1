// The WebSocket to `rkubectl console`: logging in, reconnecting, and navigation. See login.rs and tab.rs.

const RECONNECT_DELAY_MS = 1000;
const NOTICE_DURATION_MS = 4000;

/** The socket, while it is authenticated. */
let socket = null;
/** Counts the URLs shown, so that a page for an earlier URL can be recognized. */
let visit = 0;
let noticeTimer;

/** Events: `connected`, `navigated`, `page` and `island`. */
export const connection = new EventTarget();

const emit = (type, detail) => connection.dispatchEvent(new CustomEvent(type, { detail }));

export function connect() {
  let code = new URLSearchParams(location.hash.slice(1)).get("code");
  if (code) history.replaceState(null, "", location.pathname + location.search);
  const open = () => {
    const candidate = new WebSocket(`ws://${location.host}/socket`);
    let isRejected = false;
    candidate.onopen = () => candidate.send(JSON.stringify({ code, token: localStorage.getItem("token") }));
    candidate.onmessage = ({ data }) => {
      const message = JSON.parse(data);
      if (message.rejected) {
        isRejected = true;
        showRejection(message.rejected);
      } else if (message.token) {
        localStorage.setItem("token", message.token);
        [socket, code] = [candidate, null];
        showRejection(null);
        emit("connected");
        requestPage();
      } else if (message.notice) {
        notify(message.notice);
      } else if (message.island) {
        emit("island", message);
      } else if (message.visit === visit) {
        emit("page", message);
      }
    };
    candidate.onclose = () => {
      socket = null;
      // Only the server can close a dialog, and it has forgotten this one.
      document.querySelector("dialog")?.remove();
      document.getElementById("offline").hidden = isRejected;
      // Another tab may log in with a new link, which stores a new token.
      if (isRejected) addEventListener("storage", open, { once: true });
      else setTimeout(open, RECONNECT_DELAY_MS);
    };
  };
  open();
}

function showRejection(reason) {
  const rejection = document.getElementById("rejected");
  rejection.querySelector("h1").textContent = reason;
  rejection.hidden = !reason;
  document.getElementById("page").hidden = Boolean(reason);
  document.getElementById("offline").hidden = true;
}

function requestPage() {
  visit += 1;
  socket?.send(JSON.stringify({ open: { url: location.pathname + location.search, visit } }));
}

/** Shows another URL. With `replace`, Back skips the current one. */
export function navigate(url, { replace = false } = {}) {
  const isSame = new URL(url, location).href === location.href;
  history.replaceState({ scrollY }, "");
  history[replace || isSame ? "replaceState" : "pushState"](null, "", url);
  emit("navigated", { isTyping: replace });
  requestPage();
}

addEventListener("popstate", () => {
  // A new link that is pasted into this tab changes only the fragment.
  if (location.hash.startsWith("#code=")) return location.reload();
  emit("navigated", { isTyping: false });
  requestPage();
});

/** Sends a message to the source with the key `to`. */
export function send(to, message) {
  if (socket) socket.send(JSON.stringify({ send: { to, message } }));
  else notify("Not sent: there is no connection.");
}

export function notify(text) {
  const notice = document.getElementById("notice");
  notice.textContent = text;
  notice.hidden = false;
  clearTimeout(noticeTimer);
  noticeTimer = setTimeout(() => (notice.hidden = true), NOTICE_DURATION_MS);
}
