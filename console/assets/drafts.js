// Keeps the editor's changed texts while the user visits other pages or reloads this one.

/** The drafts that only this page's memory has. */
const unstored = new Map();

const storageKey = (key) => `draft ${key}`;

export function loadDraft(key) {
  return unstored.get(key) ?? JSON.parse(sessionStorage.getItem(storageKey(key)));
}

/** `null` removes the draft. */
export function saveDraft(key, draft) {
  unstored.delete(key);
  sessionStorage.removeItem(storageKey(key));
  if (draft && !store(key, draft)) unstored.set(key, draft);
}

/** The browser writes its storage to disk, so a text that may contain a Secret is never stored. */
function store(key, draft) {
  if (/\bSecret\b|\bstringData\b/.test(draft.text + draft.original)) return false;
  try {
    sessionStorage.setItem(storageKey(key), JSON.stringify(draft));
    return true;
  } catch {
    // The storage is full.
    return false;
  }
}

addEventListener("beforeunload", (event) => {
  if (unstored.size > 0) event.preventDefault();
});
