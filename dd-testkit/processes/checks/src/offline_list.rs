//! `cargo xtask offline-list`: an end-to-end browser test of the `offline_list` example.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use dd_testkit::process::Process;
use serde_json::{Value, json};

use dd_processes::cargo::{self, root};

use crate::browser::{self, Browser, BrowserContext, Tab};

/// Timeout for building the WebAssembly module.
const BUILD_TIMEOUT: Duration = Duration::from_secs(900);
/// A task that would run a script if the page rendered it as HTML.
const MARKUP: &str = "<img src=x onerror=document.title='taken'>";
/// URL pattern of the endpoint through which the page syncs the list.
const SERVER: &str = "*/tasks";
/// The status text of a page that is in sync with the server.
const IN_SYNC: &str = "Synced with the server.";
/// A script that returns the displayed tasks, with completed ones prefixed by `x`.
const SHOWN: &str = "[...document.querySelectorAll('li')].map((item) => \
    (item.querySelector('input').checked ? 'x ' : '') + item.querySelector('label').innerText.trim())";
/// A script that returns the keys under which a browser saves its lists.
const KEYS: &str = "Object.keys(localStorage).sort()";

/// Test the offline list example in Chromium
///
/// Edits a list in two browsers while one is offline, in two tabs of one browser, and after
/// restoring an older copy of a browser's storage. Checks that all of them converge.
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
        let example = ["--quiet", "--example", "offline_list"];
        let build = |what| {
            let mut command = cargo::cargo();
            command.current_dir(root()).arg(what).args(example);
            command
        };
        let built = build("build").status().context("running cargo")?;
        ensure!(built.success(), "failed to build the example");
        let mut run = build("run");
        run.env("HTTP", "127.0.0.1:0").stdout(Stdio::piped());
        let server = Process::start(&mut run, Some).context("starting the example")?;
        // The example first builds the WebAssembly module, which is slow without cached artifacts.
        let page = server.lines.recv_timeout(BUILD_TIMEOUT);
        let page = page.context("the example did not start")?;
        Lists {
            browser: Browser::open(&program)?,
            page,
        }
        .run_scenarios()
    }
}

struct Lists {
    browser: Browser,
    page: String,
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

        self.older_copy(&at_bob, &at_ann)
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
        let state = "document.getElementById('state').textContent";
        self.browser.wait(&tab, state, &json!(IN_SYNC))?;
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

    fn shows(&mut self, tabs: &[&Tab], tasks: Value) -> Result<()> {
        let mut tabs = tabs.iter();
        tabs.try_for_each(|tab| self.browser.wait(tab, SHOWN, &tasks))
    }
}

fn done(what: &str) {
    println!("  \u{2713} {what}");
}
