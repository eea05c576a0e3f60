//! `cargo xtask offline-list`: an end-to-end browser test of the `offline_list` example.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use dd_extension::types::{Causal, LwwMap, ReplicaId, Timestamp};
use dd_testkit::free_address;
use dd_testkit::process::Process;
use serde_json::{Value, json};

use dd_processes::cargo::{self, root};

use crate::balancer::Balancer;
use crate::browser::{self, Browser, BrowserContext, Tab};

/// Timeout for building the WebAssembly module.
const BUILD_TIMEOUT: Duration = Duration::from_secs(900);
/// A task that would run a script if the page rendered it as HTML.
const MARKUP: &str = "<img src=x onerror=document.title='taken'>";
/// URL pattern of the endpoint through which the page syncs the list.
const SERVER: &str = "*/lists/*";
/// The size limit of the list in bytes. One task can exceed it.
const MAX_SIZE: usize = 50_000;
/// The status text of a page that is in sync with the server.
const IN_SYNC: &str = "Synced with the server.";
/// A script that returns the displayed tasks, with completed ones prefixed by `x`.
const SHOWN: &str = "[...document.querySelectorAll('li')].map((item) => \
    (item.querySelector('input').checked ? 'x ' : '') + item.querySelector('label').innerText.trim())";
/// A script that returns the status text.
const STATE: &str = "document.getElementById('state').textContent";
/// A script that returns the keys under which a browser saves its lists.
const KEYS: &str = "Object.keys(localStorage).sort()";
/// The same, for the copies of tabs that write.
const COPIES: &str = "Object.keys(localStorage).filter((key) => key.startsWith('tasks/'))";
/// A script that leaves no room for another character in the storage.
const FILL_STORAGE: &str = "for (let text = '', step = 1 << 23; step > 0; step >>= 1) \
    try { text = localStorage.filler = text + 'x'.repeat(step) } catch {}";
/// The time between two polls of the page.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Test the offline list example in Chromium
///
/// Runs two nodes behind a balancer that alternates. Edits a list in two browsers while one is
/// offline, in two tabs of one browser, after restoring an older copy of a browser's storage, and
/// while a node is killed. Also fills and evicts the storage. Checks that all of them converge.
#[derive(Debug, Args)]
pub(crate) struct OfflineList {
    /// Browser executable, if it is not installed under a standard name
    #[arg(long, value_name = "PROGRAM")]
    browser: Option<PathBuf>,
}

impl OfflineList {
    pub(crate) fn run(&self) -> Result<()> {
        let program = browser::find(self.browser.as_deref())?;
        eprintln!("Building the offline_list example.");
        let built = example("build").status().context("running cargo")?;
        ensure!(built.success(), "failed to build the example");
        let mut nodes = [Node::new("a")?, Node::new("b")?];
        nodes[0].start(None)?;
        let seed = nodes[0].listen;
        nodes[1].start(Some(seed))?;
        let balancer = Balancer::start(nodes.each_ref().map(|node| node.http))?;
        Lists {
            browser: Browser::open(&program)?,
            page: format!("http://{}/", balancer.address),
            nodes,
            balancer,
        }
        .run_scenarios()
    }
}

/// Returns the command `cargo <verb>` for the example.
fn example(verb: &str) -> Command {
    let mut command = cargo::cargo();
    let args = [verb, "--quiet", "--example", "offline_list"];
    command.current_dir(root()).args(args);
    command
}

struct Node {
    name: &'static str,
    listen: SocketAddr,
    http: SocketAddr,
    /// Dropping the process kills it.
    process: Option<Process>,
}

impl Node {
    fn new(name: &'static str) -> Result<Self> {
        Ok(Self {
            name,
            listen: free_address()?,
            http: free_address()?,
            process: None,
        })
    }

    fn start(&mut self, seed: Option<SocketAddr>) -> Result<()> {
        let mut run = example("run");
        run.env("NODE", self.name)
            .env("LISTEN", self.listen.to_string())
            .env("HTTP", self.http.to_string())
            .env("MAX_SIZE", MAX_SIZE.to_string())
            .envs(seed.map(|seed| ("SEED", seed.to_string())))
            .stdout(Stdio::piped());
        let process = Process::start(&mut run, Some).context("starting the example")?;
        // The example first builds the WebAssembly module, which is slow without cached artifacts.
        let started = process.lines.recv_timeout(BUILD_TIMEOUT);
        started.context("the example did not start")?;
        self.process = Some(process);
        Ok(())
    }
}

struct Lists {
    browser: Browser,
    page: String,
    nodes: [Node; 2],
    balancer: Balancer,
}

impl Lists {
    fn run_scenarios(mut self) -> Result<()> {
        let (ann, bob) = (self.browser.person()?, self.browser.person()?);
        let (at_ann, at_bob) = (self.open(&ann)?, self.open(&bob)?);
        self.add(&at_ann, MARKUP)?;
        self.shows(&[&at_ann, &at_bob], json!([MARKUP]))?;
        let images = "document.querySelectorAll('img').length + document.title";
        let found = self.browser.run(&at_bob, images)?;
        ensure!(found == "0Tasks", "a task was rendered as HTML: {found}");
        done("a task containing markup is shown as text");

        self.browser.block(&at_ann, &[SERVER])?;
        self.add(&at_ann, "bread")?;
        self.click(&at_ann, "button[aria-label^=\"Remove <\"]")?;
        self.add(&at_bob, "milk")?;
        self.click(&at_bob, "li:last-child input")?;
        self.shows(&[&at_ann], json!(["bread"]))?;
        self.shows(&[&at_bob], json!([MARKUP, "x milk"]))?;
        self.browser.block(&at_ann, &[])?;
        self.shows(&[&at_ann, &at_bob], json!(["bread", "x milk"]))?;
        done("two browsers edit, one of them offline, and then converge");

        let keys = self.browser.run(&at_ann, KEYS)?;
        self.browser.reload(&at_ann)?;
        self.shows(&[&at_ann], json!(["bread", "x milk"]))?;
        self.add(&at_ann, "rice")?;
        let all = json!(["bread", "x milk", "rice"]);
        self.shows(&[&at_ann, &at_bob], all.clone())?;
        let now = self.browser.run(&at_ann, KEYS)?;
        ensure!(
            now == keys,
            "a reload changed the storage key from {keys} to {now}"
        );
        done("a reload keeps the storage key");

        let beside = self.open(&ann)?;
        self.shows(&[&beside], all)?;
        for tab in [&at_ann, &beside] {
            self.browser.block(tab, &[SERVER])?;
        }
        self.add(&at_ann, "salt")?;
        self.add(&beside, "tea")?;
        let all = json!(["bread", "x milk", "rice", "salt", "tea"]);
        self.shows(&[&at_ann, &beside], all.clone())?;
        for tab in [&at_ann, &beside] {
            self.browser.block(tab, &[])?;
        }
        self.shows(&[&at_ann, &beside, &at_bob], all)?;
        done("two tabs that share storage write under different ids");

        self.older_copy(&at_bob, &at_ann)?;
        let [first, second] = self.balancer.posts();
        ensure!(
            first.min(second) > first.max(second) / 2,
            "the nodes got {first} and {second} requests"
        );
        self.lose_nodes(&at_ann, &at_bob)?;
        self.older_page(&at_ann, &at_bob)?;
        self.refused_edit(&at_ann, &at_bob)?;
        self.full_storage(&at_bob)?;
        self.closed_tab_and_eviction(&at_bob)?;
        self.delete(&at_ann, &at_bob)
    }

    /// Tests a viewer, and a tab whose edit exceeds the size limit.
    fn refused_edit(&mut self, tab: &Tab, other: &Tab) -> Result<()> {
        let visitor = self.browser.person()?;
        let viewer = self.browser.tab(&visitor, &format!("{}?view", self.page))?;
        self.add(other, &"w".repeat(MAX_SIZE))?;
        self.says(other, "has not stored your edits")?;
        self.add(tab, "oats")?;
        for receiver in [other, &viewer] {
            self.has(receiver, "oats")?;
        }
        self.says(&viewer, IN_SYNC)?;
        self.click(other, "button[aria-label^=\"Remove www\"]")?;
        self.says(other, IN_SYNC)?;
        done("a viewer and a tab whose edit is too large keep receiving");
        Ok(())
    }

    fn full_storage(&mut self, other: &Tab) -> Result<()> {
        let person = self.browser.person()?;
        let tab = self.open(&person)?;
        self.browser.block(&tab, &[SERVER])?;
        self.browser.run(&tab, FILL_STORAGE)?;
        self.add(&tab, "figs")?;
        self.has(&tab, "figs")?;
        self.says(&tab, "Not saved")?;
        self.browser.block(&tab, &[])?;
        self.has(other, "figs")?;

        let second = self.browser.tab(&person, &self.page)?;
        self.has(&second, "figs")?;
        self.says(&second, "Not saved")?;
        // The copy of a closed tab stays while the merged list can't be saved.
        let keys = self.browser.run(&second, KEYS)?;
        self.browser.close(tab)?;
        sleep(2 * POLL_INTERVAL);
        self.browser.wait(&second, KEYS, &keys)?;

        let damage = format!(
            "{COPIES}.forEach((key) => localStorage[key] = '?' + localStorage[key].slice(1))"
        );
        self.browser.run(&second, &damage)?;
        let is_kept = format!("{KEYS}.some((key) => key.startsWith('damaged/'))");
        self.browser.wait(&second, &is_kept, &json!(true))?;
        self.browser
            .run(&second, "localStorage.removeItem('filler')")?;
        self.browser.wait(&second, STATE, &json!(IN_SYNC))?;
        done("with a full storage, tabs say that they have not saved, and keep syncing");
        Ok(())
    }

    fn closed_tab_and_eviction(&mut self, other: &Tab) -> Result<()> {
        let person = self.browser.person()?;
        let (tab, closed) = (self.open(&person)?, self.open(&person)?);
        let copies = format!("{COPIES}.length");
        self.browser.wait(&tab, &copies, &json!(2))?;
        for offline in [&tab, &closed] {
            self.browser.block(offline, &[SERVER])?;
        }
        let spy = "navigator.storage.persist = async () => window.hasAsked = true";
        self.browser.run(&closed, spy)?;
        self.add(&closed, "kale")?;
        self.browser
            .wait(&closed, "window.hasAsked", &json!(true))?;
        // Only the closed tab's copy can make room for the next edit.
        self.has(&tab, "kale")?;
        self.browser.run(&tab, FILL_STORAGE)?;
        self.add(&tab, "leek")?;
        self.says(&tab, "Not saved")?;
        self.browser.close(closed)?;
        self.browser.wait(&tab, &copies, &json!(1))?;

        self.browser.run(&tab, "localStorage.clear()")?;
        self.browser.wait(&tab, &copies, &json!(1))?;
        self.browser.reload(&tab)?;
        self.has(&tab, "kale")?;
        self.browser.block(&tab, &[])?;
        self.has(other, "kale")?;
        done("an unsent edit outlives its tab's copy, and an eviction of the storage");
        Ok(())
    }

    /// Kills each node in turn, while one of the two browsers is offline.
    fn lose_nodes(&mut self, tab: &Tab, other: &Tab) -> Result<()> {
        let Value::Array(mut all) = self.browser.run(tab, SHOWN)? else {
            bail!("the page shows no list");
        };
        for (victim, tasks) in [["y1", "y2", "y3"], ["z1", "z2", "z3"]].iter().enumerate() {
            self.browser.block(other, &[SERVER])?;
            self.add(other, tasks[0])?;
            self.add(tab, tasks[1])?;
            self.nodes[victim].process = None;
            self.add(tab, tasks[2])?;
            self.browser.block(other, &[])?;
            all.extend(tasks.map(Value::from));
            self.shows(&[tab, other], all.clone().into())?;
            let seed = self.nodes[1 - victim].listen;
            self.nodes[victim].start(Some(seed))?;
        }
        let newcomer = self.browser.person()?;
        let newcomer = self.open(&newcomer)?;
        self.shows(&[&newcomer], all.into())?;
        done("edits survive the loss of either node");
        Ok(())
    }

    /// Tests a list that a page without sync messages has saved, and one that it posts.
    fn older_page(&mut self, tab: &Tab, other: &Tab) -> Result<()> {
        let list = |replica, task| {
            let mut list = Causal::<LwwMap<String, bool>>::new(ReplicaId::new(replica, 1));
            list.update_at(Timestamp::from_millis(1), |tasks| {
                tasks.insert(task, &false)
            })?;
            anyhow::Ok(Value::from(list.save()))
        };
        let (saved, posted) = (list(1, "saved")?, list(2, "posted")?);
        let save = format!("localStorage['tasks/old'] = String.fromCharCode(...{saved})");
        self.browser.run(tab, &save)?;
        self.browser.reload(tab)?;
        let post =
            format!("void fetch('tasks', {{method: 'POST', body: new Uint8Array({posted})}})");
        self.browser.run(other, &post)?;
        for task in ["saved", "posted"] {
            self.has(other, task)?;
        }
        done("a list that an older page has saved or posts is merged");
        Ok(())
    }

    fn delete(&mut self, tab: &Tab, offline: &Tab) -> Result<()> {
        self.browser.block(offline, &[SERVER])?;
        self.add(offline, "unsent")?;
        let delete = "void fetch('lists/tasks-1', {method: 'DELETE'})\
            .then((it) => it.text(), String).then((error) => window.refusal = error)";
        self.browser.run(tab, delete)?;
        self.browser
            .wait(tab, "window.refusal ?? null", &json!(""))?;
        self.says(tab, "was deleted")?;
        self.browser.block(offline, &[])?;
        self.browser.reload(offline)?;
        self.says(offline, "was deleted")?;
        self.has(offline, "unsent")?;
        done("a deleted list stays deleted, and the browser keeps its unsent edit");
        Ok(())
    }

    /// Tests a browser that starts from an older copy of its storage and writes before it
    /// reconnects to the server.
    fn older_copy(&mut self, tab: &Tab, other: &Tab) -> Result<()> {
        self.browser
            .run(tab, "window.name = JSON.stringify(localStorage)")?;
        self.add(tab, "unsaved")?;
        let all = json!(["bread", "x milk", "rice", "salt", "tea", "unsaved"]);
        self.shows(&[tab, other], all)?;
        self.browser.block(tab, &[SERVER])?;
        let restore = "Object.assign(localStorage, JSON.parse(window.name))";
        self.browser.run(tab, restore)?;
        self.browser.reload(tab)?;
        self.shows(&[tab], json!(["bread", "x milk", "rice", "salt", "tea"]))?;
        self.add(tab, "wine")?;
        self.click(other, "button[aria-label=\"Remove bread\"]")?;
        self.browser.block(tab, &[])?;
        let all = json!(["x milk", "rice", "salt", "tea", "unsaved", "wine"]);
        self.shows(&[tab, other], all.clone())?;
        done("a browser restored from older storage loses nothing and revives nothing");

        self.browser
            .run(tab, "localStorage['tasks/0'] = 'Spoilt'")?;
        self.browser.reload(tab)?;
        self.shows(&[tab], all)?;
        let kept = "Object.keys(localStorage).some((key) => key.startsWith('damaged/'))";
        self.browser.wait(tab, kept, &json!(true))?;
        done("a damaged list is set aside");
        Ok(())
    }

    fn open(&mut self, of: &BrowserContext) -> Result<Tab> {
        let tab = self.browser.tab(of, &self.page)?;
        self.browser.wait(&tab, STATE, &json!(IN_SYNC))?;
        Ok(tab)
    }

    fn add(&mut self, tab: &Tab, task: &str) -> Result<()> {
        let script = format!(
            "document.getElementById('task').value = {}; document.forms[0].requestSubmit()",
            Value::from(task)
        );
        self.browser.run(tab, &script)?;
        Ok(())
    }

    fn click(&mut self, tab: &Tab, what: &str) -> Result<()> {
        let script = format!("document.querySelector({}).click()", Value::from(what));
        self.browser.run(tab, &script)?;
        Ok(())
    }

    /// Waits until the status of `tab` contains `text`.
    fn says(&mut self, tab: &Tab, text: &str) -> Result<()> {
        let script = format!("{STATE}.includes('{text}') || {STATE}");
        self.browser.wait(tab, &script, &json!(true))
    }

    /// Waits until `tab` shows `task`.
    fn has(&mut self, tab: &Tab, task: &str) -> Result<()> {
        let script = format!("{SHOWN}.includes('{task}')");
        self.browser.wait(tab, &script, &json!(true))
    }

    fn shows(&mut self, tabs: &[&Tab], tasks: Value) -> Result<()> {
        let mut tabs = tabs.iter();
        tabs.try_for_each(|tab| self.browser.wait(tab, SHOWN, &tasks))
    }
}

fn done(what: &str) {
    println!("  \u{2713} {what}");
}
