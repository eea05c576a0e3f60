//! Drives a headless Chromium: opens tabs and runs scripts in them.

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::channel;
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use dd_testkit::process::Process;
use serde_json::{Value, json};
use tempfile::TempDir;

/// Executable names under which Chromium may be installed.
const BROWSERS: [&str; 4] = [
    "chromium",
    "chromium-browser",
    "google-chrome",
    "google-chrome-stable",
];
/// Timeout for a page to reach the expected state.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Delay between two polls of a page.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns `given` if it can be run. Without `given`, tries the names in [`BROWSERS`].
pub(crate) fn find(given: Option<&Path>) -> Result<PathBuf> {
    let runs = |program: &Path| {
        let version = Command::new(program).arg("--version").output();
        version.is_ok_and(|output| output.status.success())
    };
    if let Some(program) = given {
        ensure!(runs(program), "failed to run {}", program.display());
        return Ok(program.to_owned());
    }
    let found = BROWSERS.iter().map(PathBuf::from).find(|name| runs(name));
    found.context(
        "Chromium was not found: install the `chromium` package (Debian: apt-get install \
         chromium; Fedora: dnf install chromium), or pass another browser with --browser",
    )
}

/// A running browser, controlled by NUL-terminated Chrome DevTools Protocol messages.
pub(crate) struct Browser {
    process: Process,
    last: u64,
    _profile: TempDir,
}

/// A browser context with separate storage, which simulates one user.
pub(crate) struct BrowserContext(Value);

/// The DevTools session of a tab.
pub(crate) struct Tab(Value);

impl Browser {
    /// Starts a headless browser with a temporary profile.
    pub(crate) fn open(program: &Path) -> Result<Self> {
        let profile =
            tempfile::tempdir().context("creating a profile directory for the browser")?;
        // Chromium reads commands from file descriptor 3 and writes responses to descriptor 4.
        let mut command = Command::new("sh");
        command
            .args(["-c", "exec \"$0\" \"$@\" 3<&0 4>&1 </dev/null >/dev/null"])
            .arg(program)
            .args(["--headless=new", "--no-sandbox", "--disable-gpu"])
            .args(["--no-first-run", "--hide-scrollbars"])
            // The pages are local, and the browser has no reason to contact anything else.
            .args([
                "--disable-background-networking",
                "--disable-component-update",
            ])
            .arg("--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE localhost, EXCLUDE 127.0.0.1")
            .arg("--remote-debugging-pipe")
            .arg(format!("--user-data-dir={}", profile.path().display()))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null());
        let mut child = command.spawn().context("starting the browser")?;
        let output = child.stdout.take().context("the browser has no stdout")?;
        let (message, lines) = channel();
        spawn(move || {
            let messages = BufReader::new(output).split(0).map_while(Result::ok);
            let mut texts = messages.map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
            texts.try_for_each(|text| message.send(text))
        });
        Ok(Self {
            process: Process { child, lines },
            last: 0,
            _profile: profile,
        })
    }

    pub(crate) fn person(&mut self) -> Result<BrowserContext> {
        let made = self.call("Target.createBrowserContext", json!({}), None)?;
        Ok(BrowserContext(made["browserContextId"].clone()))
    }

    pub(crate) fn tab(&mut self, of: &BrowserContext, page: &str) -> Result<Tab> {
        let new = json!({ "url": page, "browserContextId": of.0 });
        let target = self.call("Target.createTarget", new, None)?;
        let attach = json!({ "targetId": target["targetId"], "flatten": true });
        let attached = self.call("Target.attachToTarget", attach, None)?;
        let tab = Tab(attached["sessionId"].clone());
        self.call("Network.enable", json!({}), Some(&tab))?;
        Ok(tab)
    }

    /// Evaluates `script` in `tab` and returns the result.
    pub(crate) fn run(&mut self, tab: &Tab, script: &str) -> Result<Value> {
        let what = json!({ "expression": script, "returnByValue": true, "awaitPromise": true });
        let mut done = self.call("Runtime.evaluate", what, Some(tab))?;
        if let Some(error) = done.get("exceptionDetails") {
            bail!("{script}: {error}");
        }
        Ok(done["result"]["value"].take())
    }

    /// Waits until `script` evaluates to `wanted`.
    pub(crate) fn wait(&mut self, tab: &Tab, script: &str, wanted: &Value) -> Result<()> {
        let begun = Instant::now();
        loop {
            // Ignore errors, because the page may still be loading.
            let found = self.run(tab, script);
            if found.as_ref().is_ok_and(|found| found == wanted) {
                return Ok(());
            }
            ensure!(
                begun.elapsed() < TIMEOUT,
                "{script} should evaluate to {wanted}, but is {found:?}"
            );
            sleep(POLL_INTERVAL);
        }
    }

    /// Blocks requests from `tab` to `urls`, replacing the previous block list.
    pub(crate) fn block(&mut self, tab: &Tab, urls: &[&str]) -> Result<()> {
        self.call("Network.setBlockedURLs", json!({ "urls": urls }), Some(tab))?;
        Ok(())
    }

    /// Leaves the page of `tab`, which releases its locks.
    pub(crate) fn close(&mut self, tab: Tab) -> Result<()> {
        self.call("Page.navigate", json!({ "url": "about:blank" }), Some(&tab))?;
        Ok(())
    }

    pub(crate) fn reload(&mut self, tab: &Tab) -> Result<()> {
        self.run(tab, "window.isOld = true")?;
        self.call("Page.reload", json!({}), Some(tab))?;
        self.wait(tab, "window.isOld === undefined", &json!(true))
    }

    /// Takes a screenshot of `tab` with a viewport of `width` by `height` pixels.
    pub(crate) fn screenshot(&mut self, tab: &Tab, (width, height): (u32, u32)) -> Result<Vec<u8>> {
        let size =
            json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
        self.call("Emulation.setDeviceMetricsOverride", size, Some(tab))?;
        let taken = self.call("Page.captureScreenshot", json!({}), Some(tab))?;
        let screenshot = taken["data"]
            .as_str()
            .context("the browser returned no screenshot")?;
        BASE64_STANDARD
            .decode(screenshot)
            .context("decoding a screenshot")
    }

    fn call(&mut self, method: &str, params: Value, tab: Option<&Tab>) -> Result<Value> {
        self.last += 1;
        let mut message = json!({ "id": self.last, "method": method, "params": params });
        if let Some(Tab(session)) = tab {
            message["sessionId"] = session.clone();
        }
        let input = self.process.child.stdin.as_mut();
        let input = input.context("the browser has no stdin")?;
        input.write_all(format!("{message}\0").as_bytes())?;
        loop {
            let said = self.process.line().context("the browser did not respond")?;
            let mut said: Value =
                serde_json::from_str(&said).context("parsing the browser's response")?;
            if said["id"] == self.last {
                ensure!(said.get("error").is_none(), "{method}: {}", said["error"]);
                return Ok(said["result"].take());
            }
        }
    }
}
