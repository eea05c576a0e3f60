// @ts-check
// The page of the list: edits it, saves it in this browser, and exchanges it with the server.

import init, { List } from "./list.js";

/** Replicas of this browser are saved under this, and a random name. */
const SAVED = "tasks/";

/** @param {string} id @returns {HTMLElement} */
const element = (id) => /** @type {HTMLElement} */ (document.getElementById(id));

/** @param {Uint8Array} bytes */
const toText = (bytes) => Array.from(bytes, (byte) => String.fromCharCode(byte)).join("");

/** @param {string} text */
const toBytes = (text) => Uint8Array.from(text, (char) => char.charCodeAt(0));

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
  const saved = Object.keys(localStorage).filter((key) => key.startsWith(SAVED));
  for (const key of saved.sort()) {
    const id = key.slice(SAVED.length);
    if (await take(id)) return id;
  }
  const id = crypto.randomUUID();
  await take(id);
  return id;
}

await init();
const id = await takeAny();
const list = new List(crypto.randomUUID());

/** Saves the list, and shows it if it has changed. */
function save() {
  const text = toText(list.save());
  if (localStorage.getItem(SAVED + id) === text) return;
  localStorage.setItem(SAVED + id, text);
  show();
}

/** @param {Uint8Array} bytes */
function merge(bytes) {
  list.merge(bytes);
  save();
}

async function sync() {
  try {
    const answer = await fetch("tasks", { method: "POST", body: list.save() });
    if (!answer.ok) throw new Error(await answer.text());
    merge(new Uint8Array(await answer.arrayBuffer()));
    element("state").textContent = "Synced with the server.";
  } catch (error) {
    element("state").textContent = `Saved in this browser only. ${error}`;
  }
}

/** Saves a change before anybody else gets it. @param {() => void} edit */
function change(edit) {
  edit();
  save();
  sync();
}

function show() {
  const items = list.tasks().map((task) => {
    const done = document.createElement("input");
    done.type = "checkbox";
    done.checked = list.is_done(task);
    done.onchange = () => change(() => list.set(task, done.checked, Date.now()));
    const remove = document.createElement("button");
    remove.textContent = "Remove";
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

element("add").onsubmit = (event) => {
  event.preventDefault();
  const task = /** @type {HTMLInputElement} */ (element("task"));
  change(() => list.set(task.value, false, Date.now()));
  task.value = "";
};

// Other tabs of this browser, also without a network, and those that were closed.
addEventListener("storage", ({ key, newValue }) => {
  if (key?.startsWith(SAVED) && newValue !== null) merge(toBytes(newValue));
});
for (const key of Object.keys(localStorage)) {
  if (!key.startsWith(SAVED)) continue;
  try {
    list.merge(toBytes(localStorage[key]));
  } catch (error) {
    console.error(`Setting ${key} aside. ${error}`);
    localStorage.setItem(`damaged/${crypto.randomUUID()}`, localStorage[key]);
    localStorage.removeItem(key);
  }
}
save();
show();
sync();
setInterval(sync, 2000);
