//! `cargo xtask status-page`: checks a node's status output and status page in five situations, and
//! saves them as text and screenshots.

mod presence;

use std::fs::File;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use clap::Args;
use dd_testkit::process::signal;
use serde_json::json;
use tempfile::TempDir;

use dd_processes::cargo::{Profile, build};
use dd_processes::cluster::{Cluster, NODES, PollTimeout, Settings, is_connected};
use dd_processes::skip::skip;

use crate::browser::{self, Browser, BrowserContext};

/// Maximum screenshot size in bytes, small enough to commit to the repository.
const MAX_SCREENSHOT_BYTES: usize = 200 * 1024;
/// Screenshot width and height in pixels, for a desktop and for a phone.
const SIZES: [(u32, u32); 2] = [(1280, 1100), (400, 1700)];
/// The page's headline when there are no problems.
const HEALTHY: &str = "Healthy";
/// A key and set element that would run a script if the page rendered it as HTML.
const MARKUP: &str = "<img/src=x/onerror=document.title='taken'>";
/// A script that returns the page's headline, followed by its problem lines. The first problem is
/// split between the headline and the first line, unless it is only informational.
const PROBLEMS: &str =
    "[byId('word').innerText, ...[...byId('why').children].map((line) => line.innerText)]";
/// A script that returns the write rate that the page computes when the node's event count goes
/// down.
const RATE_AFTER_SEALING: &str = "rate.of({ replica: 'r', events: 9 }); \
    new Promise((done) => setTimeout(() => done(rate.of({ replica: 'r', events: 1 })), 10))";
/// A script that squeezes a copy of the key list, as long keys and values do, and returns the
/// number of lines that the type `string` then takes.
const LINES_OF_TYPE: &str = "{ const copy = byId('keys').firstChild.cloneNode(true); \
    byId('keys').appendChild(copy).style.width = '1px'; \
    const type = copy.querySelector('td:nth-child(2) code'); type.textContent = 'string'; \
    const lines = type.getClientRects().length; copy.remove(); lines }";

/// Check that the status page in Chromium and `dd-node status` report the same problems
///
/// Starts three nodes and inspects them while one is partitioned, after the partition heals, and
/// while that node has a full disk, is down, is out of memory, and hangs.
#[derive(Debug, Args)]
pub(crate) struct StatusPage {
    /// Output directory for screenshots and text reports
    #[arg(long, default_value = "target/status-page")]
    out: PathBuf,
    /// Browser executable, if it is not installed under a standard name
    #[arg(long, value_name = "PROGRAM")]
    browser: Option<PathBuf>,
    /// Use this `dd-node` executable instead of building one
    #[arg(long, value_name = "PROGRAM")]
    node: Option<PathBuf>,
}

impl StatusPage {
    pub(crate) fn run(&self) -> Result<()> {
        let mut browser = Browser::open(&browser::find(self.browser.as_deref())?)?;
        std::fs::create_dir_all(&self.out)
            .with_context(|| format!("making {}", self.out.display()))?;
        let program = match &self.node {
            Some(program) => program.clone(),
            None => build("dd-node", Profile::current())?,
        };
        // Declared before the cluster, so that it outlives the nodes.
        let disk = SmallDisk::mount()?;
        let cluster = Cluster::prepare(Settings {
            status_pages: true,
            disks: true,
            program: Some(program.clone()),
            ..Settings::default()
        })?;
        let mut checker = PageChecker {
            person: browser.person()?,
            browser,
            program,
            cluster,
            out: &self.out,
        };
        checker.situations(disk.as_ref())?;
        checker.cluster.stop()?;
        presence::check(&mut checker.browser, &checker.person)?;
        println!(
            "All pages and nodes reported the expected status. Screenshots and reports are in {}.",
            self.out.display()
        );
        Ok(())
    }
}

struct PageChecker<'a> {
    browser: Browser,
    person: BrowserContext,
    program: PathBuf,
    cluster: Cluster,
    out: &'a Path,
}

impl PageChecker<'_> {
    /// Runs all situations. Every fault is injected into node c.
    fn situations(&mut self, disk: Option<&SmallDisk>) -> Result<()> {
        if let Some(disk) = disk {
            disk.link(&self.cluster.data(2))?;
        }
        self.cluster.spawn_all()?;
        write(&mut self.cluster)?;
        self.cluster.await_equal(&[0, 1, 2])?;

        self.cluster.set_isolated(2, true);
        write_during_partition(&mut self.cluster)?;
        self.at("cut", 0, "c is down")?;
        self.at("cut", 2, "No other node responds")?;

        self.cluster.set_isolated(2, false);
        self.cluster.await_peers(|peers| {
            is_connected(peers, NODES.len() - 1) && !peers.contains("behind")
        })?;
        self.cluster.await_equal(&[0, 1, 2])?;
        self.at("well", 2, HEALTHY)?;
        self.at("well", 0, HEALTHY)?;

        if let Some(disk) = disk {
            disk.fill()?;
            // Write enough to exceed the few kilobytes left in the last blocks of the files.
            let large = format!("set motd {}", "hello world ".repeat(800));
            self.cluster.node(2)?.ask(&large)?;
            self.at("disk", 2, "c can't write to its disk")?;
        } else {
            skip("the full disk", "this user may not mount a tmpfs")?;
        }

        self.cluster.kill(2)?;
        self.at("down", 0, "c is down")?;

        if let Some(disk) = disk {
            disk.free_space()?;
        }
        let large = format!("set large {}", "x".repeat(1_100_000));
        self.cluster.node(0)?.ask(&large)?;
        self.cluster.settings.options = ["--max-memory", "1MB"].map(str::to_owned).into();
        self.cluster.spawn(2)?;
        self.at("memory", 2, "c has no memory left")?;
        self.hung(2)
    }

    /// Checks that an open page notices when node `at` hangs, and when it recovers.
    fn hung(&mut self, at: usize) -> Result<()> {
        let node = self.cluster.node(at)?;
        let (page, process) = (format!("http://{}/", node.page()?), node.process.child.id());
        let tab = self.browser.tab(&self.person, &page)?;
        let is_live = "byId('who').innerText !== '' && byId('word').innerText !== 'No response'";
        self.browser.wait(&tab, is_live, &json!(true))?;
        let rate = self.browser.run(&tab, RATE_AFTER_SEALING)?;
        ensure!(rate == json!(0), "the page shows {rate} writes per second");
        signal(process, "STOP")?;
        let noticed = self.browser.wait(&tab, is_live, &json!(false));
        signal(process, "CONT")?;
        noticed?;
        self.browser.wait(&tab, is_live, &json!(true))?;
        println!("  \u{2713} {}, hung: No response", NODES[at]);
        Ok(())
    }

    /// Waits until the page of node `at` has the headline `headline` and lists the same problems as
    /// `dd-node status`, then saves both.
    ///
    /// A later call with the same `when` overwrites the files.
    fn at(&mut self, when: &str, at: usize, headline: &str) -> Result<()> {
        let (name, data) = (NODES[at], self.cluster.data(at));
        let page = format!("http://{}/#key=cart-42", self.cluster.node(at)?.page()?);
        let tab = self.browser.tab(&self.person, &page)?;
        let (timeout, mut report_text) = (PollTimeout::begin(), String::new());
        loop {
            // Ignore errors, because the page may still be loading.
            let shown = self.browser.run(&tab, PROBLEMS).unwrap_or_default();
            let shown: Vec<String> = serde_json::from_value(shown).unwrap_or_default();
            if shown.first().is_some_and(|first| first == headline) {
                let mut command = Command::new(&self.program);
                let status = command.arg("status").arg("--data").arg(&data).output();
                let status = status.context("running dd-node status")?;
                report_text = String::from_utf8(status.stdout)
                    .context("reading the output of dd-node status")?;
                if is_same(&shown, &report_text) {
                    break;
                }
            }
            timeout.wait(format_args!(
                "{name}, {when}: the page should show {headline:?} and match the node: \
                 {shown:?}, {report_text}"
            ))?;
        }
        // The key list loads slightly later.
        let keys = "byId('keys').innerText.includes('cart-42')";
        self.browser.wait(&tab, keys, &json!(true))?;
        let html = self
            .browser
            .run(&tab, "document.querySelector('main').outerHTML")?;
        check(html.as_str().unwrap_or_default())
            .with_context(|| format!("the page of {name}, {when}"))?;
        let save = |file: String, bytes: &[u8]| {
            let file = self.out.join(file);
            std::fs::write(&file, bytes).with_context(|| format!("writing {}", file.display()))
        };
        save(format!("{when}.txt"), report_text.as_bytes())?;
        for size in SIZES {
            let screenshot = self.browser.screenshot(&tab, size)?;
            let (file, len) = (format!("{when}-{}.png", size.0), screenshot.len());
            ensure!(
                len <= MAX_SCREENSHOT_BYTES,
                "{file} has {len} bytes, more than {MAX_SCREENSHOT_BYTES}"
            );
            // A phone does not show the types.
            if size == SIZES[0] {
                let lines = self.browser.run(&tab, LINES_OF_TYPE)?;
                ensure!(lines == json!(1), "a type's name takes {lines} lines");
            }
            save(file, &screenshot)?;
        }
        println!("  \u{2713} {name}, {when}: {headline}");
        Ok(())
    }
}

/// Returns whether `page` lists the same problems as the `dd-node status` output `report`, in the
/// same order.
fn is_same(page: &[String], report: &str) -> bool {
    let [headline, lines @ ..] = page else {
        return false;
    };
    let problems = report.lines().take_while(|line| !line.starts_with("node "));
    let problems = problems.filter_map(|line| {
        let (mark, problem) = line.split_at_checked(9)?;
        // The page shows lagging nodes in its node table, not in the problem list.
        let is_listed = mark.trim_end() != "OK" && !problem.contains(" that this node has");
        let text = problem.split(". ").next()?.split(", since ").next()?;
        is_listed.then(|| text.to_lowercase())
    });
    let problems: Vec<String> = problems.collect();
    if problems.is_empty() || headline == HEALTHY {
        return problems.is_empty() && headline == HEALTHY;
    }
    let mut lines: Vec<String> = lines.iter().map(|line| line.to_lowercase()).collect();
    // The list can be briefly empty while the page updates.
    let Some(first) = lines.first_mut() else {
        return false;
    };
    *first = format!("{}: {first}", headline.to_lowercase());
    lines.len() == problems.len()
        && lines
            .iter()
            .zip(&problems)
            .all(|(line, problem)| line.starts_with(problem))
}

/// A small tmpfs that is unmounted on drop.
struct SmallDisk(TempDir);

impl SmallDisk {
    /// Mounts the file system. Returns `None` if the user is not allowed to.
    fn mount() -> Result<Option<Self>> {
        let folder = tempfile::tempdir().context("creating a mount point")?;
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", "size=24m,mode=700", "tmpfs"]);
        let done = mount.arg(folder.path()).stderr(Stdio::null()).status();
        let is_done = done.is_ok_and(|status| status.success());
        Ok(is_done.then(|| Self(folder)))
    }

    /// Creates a symlink to the mount point at `path`.
    fn link(&self, path: &Path) -> Result<()> {
        let linked = Command::new("ln")
            .arg("-s")
            .arg(self.0.path())
            .arg(path)
            .status();
        let is_linked = linked.context("linking a disk")?.success();
        ensure!(is_linked, "no link {}", path.display());
        Ok(())
    }

    fn other_file(&self) -> PathBuf {
        self.0.path().join("of-another-program")
    }

    fn fill(&self) -> Result<()> {
        let mut file = File::create(self.other_file()).context("filling a disk")?;
        loop {
            match file.write_all(&[0; 4096]) {
                Ok(()) => {}
                Err(error) if error.kind() == ErrorKind::StorageFull => return Ok(()),
                Err(error) => return Err(error).context("filling a disk"),
            }
        }
    }

    fn free_space(&self) -> Result<()> {
        std::fs::remove_file(self.other_file()).context("freeing space on a disk")
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Unmount lazily, because after an error a node may still have files open.
        let mut unmount = Command::new("umount");
        let _ = unmount.arg("--lazy").arg(self.0.path()).status();
    }
}

fn write(cluster: &mut Cluster) -> Result<()> {
    for (at, line) in [
        (0, "insert cart-42 apple"),
        (1, "insert cart-42 pear"),
        (0, "add hits 3"),
        (2, "set motd hello world"),
        (1, "put flags dark-mode on"),
        (2, "count views page-1 5"),
        (0, "assign title Draft"),
    ] {
        cluster.node(at)?.ask(line)?;
    }
    cluster.node(1)?.ask(&format!("insert {MARKUP} {MARKUP}"))?;
    Ok(())
}

/// Writes on both sides of the partition, including a removal on one side.
fn write_during_partition(cluster: &mut Cluster) -> Result<()> {
    for (at, line) in [
        (0, "insert cart-42 plum"),
        (1, "remove cart-42 pear"),
        (2, "insert cart-42 pear"),
        (2, "add hits 10"),
        (0, "assign title Second draft"),
        (2, "assign title Other draft"),
    ] {
        cluster.node(at)?.ask(line)?;
    }
    Ok(())
}

/// Checks that the page shows the certificate's expiry and escapes markup.
fn check(html: &str) -> Result<()> {
    ensure!(
        html.contains("certificate expires"),
        "the page does not show the certificate's expiry"
    );
    ensure!(
        html.contains("&lt;img/src=x/onerror"),
        "the key with markup is not shown as text"
    );
    ensure!(
        !html.contains("<img"),
        "a key or value was rendered as HTML"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unescaped_markup_is_detected() {
        let page = |keys: &str| format!("certificate expires {keys}");
        let text = "&lt;img/src=x/onerror";
        assert!(check(&page(text)).is_ok());
        assert!(check(&page("<img/src=x/onerror")).is_err());
        assert!(check(&page(&format!("{text} <img>"))).is_err());
        assert!(check("").is_err());
        assert!(check(&page(text).replace("certificate expires", "")).is_err());
    }

    #[test]
    fn mismatch_between_page_and_node_is_detected() {
        let is_same = |page: &[&str], report| {
            let page: Vec<String> = page.iter().map(ToString::to_string).collect();
            is_same(&page, report)
        };
        let well = "OK       no problems\nNOTE     b is missing 3 events that this node has. Wait\nnode     a\n";
        assert!(is_same(&[HEALTHY, "All nodes are up to date."], well));
        assert!(!is_same(&["c is down", "Start it."], well));
        let wrong = "CRITICAL a can't write: full, since 14:03 UTC, just now. Make room\n\
            CRITICAL c is down. Start it: dd-node remove c\nnode     a\n";
        let lines = [
            "a can't write",
            "Full. Since 14:03. Make room.",
            "c is down. Start it",
        ];
        assert!(is_same(&lines, wrong));
        assert!(!is_same(&lines[..2], wrong));
        assert!(!is_same(&[lines[0], lines[2], lines[1]], wrong));
        assert!(!is_same(&[HEALTHY, "All nodes are up to date."], wrong));
    }
}
