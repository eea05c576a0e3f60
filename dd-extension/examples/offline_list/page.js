// @ts-check
// The page of the list: edits it, saves it in this browser, and exchanges it with the server.

import init, { List } from "./list.js";

/** The name of the list on the server. */
const NAME = "tasks-1";
/** Whether this tab only reads the list. The server decides who may write. */
const IS_VIEWER = new URLSearchParams(location.search).has("view");
/**
 * Replicas of this browser are saved under this, and a random name. Each list needs its own prefix,
 * or the copy of a deleted one would merge into the next.
 */
const SAVED = IS_VIEWER ? `view/${NAME}/` : NAME === "tasks-1" ? "tasks/" : `list/${NAME}/`;
/** Milliseconds between two polls, and until a request counts as lost. */
const POLL_INTERVAL = 2000;
const TIMEOUT = 60_000;
/** Requests in a row before the page waits for the next poll. A sync usually takes one or two. */
const MAX_REQUESTS = 8;
/** The only state after which a poll sends another request. */
const SYNCING = "Syncing.";

/** @param {string} id @returns {HTMLElement} */
const element = (id) => /** @type {HTMLElement} */ (document.getElementById(id));

/** @param {Uint8Array} bytes */
const toText = (bytes) => Array.from(bytes, (byte) => String.fromCharCode(byte)).join("");

/** @param {string} text */
const toBytes = (text) => Uint8Array.from(text, (char) => char.charCodeAt(0));

const savedKeys = () => Object.keys(localStorage).filter((key) => key.startsWith(SAVED));

/**
 * Takes a replica for this tab, until it is closed. False if another tab has it.
 * @param {string} id
 * @returns {Promise<boolean>}
 */
const take = (id) =>
  new Promise((taken) => {
    navigator.locks.request(SAVED + id, { ifAvailable: true }, (lock) => {
      taken(lock !== null);
      return lock && new Promise(() => {});
    });
  });

/** Two tabs must not save under one key: each takes a replica that no other tab has, or begins a new one. */
async function takeAny() {
  for (const key of savedKeys().sort()) {
    const id = key.slice(SAVED.length);
    if (await take(id)) return id;
  }
  const id = crypto.randomUUID();
  await take(id);
  return id;
}

await init();
const id = await takeAny();
let list = new List(crypto.randomUUID());
let isSyncing = false;
let isDeleted = false;
/** @type {Promise<boolean> | undefined} */
let persistence;
/** The saved form of the list on the screen. */
let shown = "";
/** How the latest request has ended, and why the latest save has failed. */
let syncState = SYNCING;
let saveError = "";

function showState() {
  const risk = "Edits that the server lacks are lost when you close this tab.";
  const saveState = saveError && ` Not saved in this browser (${saveError}). ${risk}`;
  element("state").textContent = syncState + saveState;
}

/** Shows the list if it has changed, and saves it. Returns false if the storage has no room. */
function save() {
  const text = toText(list.save());
  if (text !== shown) show();
  shown = text;
  try {
    if (localStorage.getItem(SAVED + id) !== text) localStorage.setItem(SAVED + id, text);
    saveError = "";
  } catch (error) {
    saveError = error instanceof Error ? error.name : `${error}`;
  }
  showState();
  return saveError === "";
}

/** Merges the list that is saved under `key`, or sets it aside. @param {string} key */
function merge(key) {
  const text = localStorage.getItem(key);
  try {
    if (text !== null) list.merge(toBytes(text));
  } catch (error) {
    console.error(`Setting ${key} aside. ${error}`);
    setAside(key);
  }
}

/** Moves a saved list to a key that is never merged. @param {string} key */
function setAside(key) {
  const text = localStorage.getItem(key);
  if (text === null) return;
  // A full storage has no room for a second copy, but for one under a shorter key.
  localStorage.removeItem(key);
  localStorage.setItem(`damaged/${crypto.randomUUID().slice(-12)}`, text);
}

/** Deletes the copies of closed tabs, each once this tab has saved its edits. */
function adoptClosedTabs() {
  for (const key of savedKeys()) {
    navigator.locks.request(key, { ifAvailable: true }, (lock) => {
      if (lock === null) return;
      merge(key);
      const text = localStorage.getItem(key);
      if (text === null) return;
      if (save()) return localStorage.removeItem(key);
      // The copy may be what fills the storage.
      localStorage.removeItem(key);
      if (!save()) localStorage.setItem(key, text);
    });
  }
}

/** Sends one request, and returns the state to show. @returns {Promise<string>} */
async function exchange() {
  const signal = AbortSignal.timeout(TIMEOUT);
  const body = list.request();
  const url = `lists/${NAME}/${id}${IS_VIEWER ? "/view" : ""}`;
  const answer = await fetch(url, { method: "POST", body, signal });
  isDeleted = answer.status === 410;
  if (isDeleted) return "The list was deleted. This copy stays in your browser.";
  if (!answer.ok) throw new Error(await answer.text());
  if (!list.receive(new Uint8Array(await answer.arrayBuffer()))) {
    console.error("Setting the saved lists aside, because they have diverged from the server's.");
    savedKeys().forEach(setAside);
    list = new List(crypto.randomUUID());
  }
  save();
  if (answer.headers.get("edits") !== "ignored") {
    return list.needs_sync() ? SYNCING : "Synced with the server.";
  }
  // A viewer makes no edits, but can have those of others before this node does.
  if (IS_VIEWER) return "Synced with the server.";
  return "The server has not stored your edits, because the list is too large. Remove some tasks.";
}

/** Syncs with one request in flight. Even without edits, this fetches those of others. */
async function sync() {
  if (isSyncing || isDeleted) return;
  isSyncing = true;
  try {
    for (let sent = 0; sent < MAX_REQUESTS; sent++) {
      syncState = await exchange();
      showState();
      if (syncState !== SYNCING) break;
    }
  } catch (error) {
    syncState = `Not synced with the server. ${error}.`;
    showState();
  } finally {
    isSyncing = false;
  }
}

/** Saves a change, and syncs it even if that fails. @param {() => void} edit */
function change(edit) {
  // Asks the browser not to evict the storage, which has the unsent edits. Firefox asks the user.
  persistence ??= navigator.storage.persist();
  edit();
  save();
  sync();
}

function show() {
  const items = list.tasks().map((task) => {
    const done = document.createElement("input");
    done.type = "checkbox";
    done.checked = list.is_done(task);
    done.disabled = IS_VIEWER;
    done.onchange = () => change(() => list.set(task, done.checked, Date.now()));
    const remove = document.createElement("button");
    remove.textContent = "Remove";
    remove.hidden = IS_VIEWER;
    remove.ariaLabel = `Remove ${task}`;
    remove.onclick = () => change(() => list.remove(task));
    const label = document.createElement("label");
    label.append(done, " ", task);
    const item = document.createElement("li");
    item.append(label, remove);
    return item;
  });
  element("tasks").replaceChildren(...items);
}

element("add").hidden = IS_VIEWER;
element("add").onsubmit = (event) => {
  event.preventDefault();
  const task = /** @type {HTMLInputElement} */ (element("task"));
  change(() => list.set(task.value, false, Date.now()));
  task.value = "";
};

// Other tabs of this browser, also without a network.
addEventListener("storage", ({ key, newValue }) => {
  if (!key?.startsWith(SAVED) || newValue === null) return;
  merge(key);
  save();
});

function poll() {
  // This also tries again after a failure, and restores a copy that the browser has evicted.
  save();
  adoptClosedTabs();
  sync();
}

savedKeys().forEach(merge);
poll();
setInterval(poll, POLL_INTERVAL);
