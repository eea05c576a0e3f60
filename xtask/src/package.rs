//! `cargo xtask package`: packages a prebuilt `dd-node` as a tarball and as a Debian package.

use std::ffi::OsStr;
use std::fs::{File, create_dir_all, metadata, read_to_string, write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use clap::Args;
use dd_processes::cargo::{Profile, STATIC_TARGET, build, is_installed, root};

const VERSION: &str = env!("CARGO_PKG_VERSION");
/// Files shipped with the binary, as (path in the repository, path in the Debian package).
const FILES: [(&str, &str); 5] = [
    (
        "dd-extension/packaging/systemd/dd-node.service",
        "usr/lib/systemd/system/dd-node.service",
    ),
    (
        "dd-extension/packaging/systemd/dd-node.conf",
        "usr/lib/sysusers.d/dd-node.conf",
    ),
    (
        "dd-extension/packaging/dd-node.toml",
        "etc/dd-node/dd-node.toml",
    ),
    ("LICENSE-MIT", "usr/share/doc/dd-node/copyright"),
    ("LICENSE-APACHE", "usr/share/doc/dd-node/LICENSE-APACHE"),
];
/// The generated file with the licence notices of the dependencies.
const NOTICES: &str = "THIRD-PARTY-NOTICES";
/// Debian's `conffiles` list: files whose local changes survive an upgrade.
const CONFFILES: &str = "/etc/dd-node/dd-node.toml\n";
const SCRIPTS: [&str; 3] = ["postinst", "prerm", "postrm"];
const EXECUTABLE_MODE: &str = "755";
const FILE_MODE: &str = "644";

/// Package a static `dd-node` for x86_64 Linux, as a tar.gz archive and as a Debian package with a
/// systemd service
#[derive(Debug, Args)]
pub(crate) struct Package {
    /// Output directory
    #[arg(long, default_value = "target/package")]
    out: PathBuf,
    /// Package this `dd-node` instead of building a static one
    #[arg(long, value_name = "PATH")]
    node: Option<PathBuf>,
}

impl Package {
    pub(crate) fn run(&self) -> Result<()> {
        create_dir_all(&self.out).with_context(|| format!("making {}", self.out.display()))?;
        let program = self.node.clone().map_or_else(build_static, Ok)?;
        let notices = File::create(self.out.join(NOTICES)).context("creating the notices")?;
        run(Command::new(build("notices", Profile::Tests)?).stdout(notices))?;
        for made in [self.archive(&program)?, debian(&program, &self.out)?] {
            let bytes = metadata(&made).context("reading the package's size")?.len();
            println!("{} ({:.1} MB)", made.display(), bytes as f64 / 1e6);
        }
        Ok(())
    }

    /// Creates a tarball with all files in a single directory.
    fn archive(&self, program: &Path) -> Result<PathBuf> {
        let place = tempfile::tempdir().context("creating a directory for the archive")?;
        let name = format!("dd-node-{VERSION}-x86_64-linux");
        let folder = place.path().join(&name);
        install(program, &folder.join("dd-node"), EXECUTABLE_MODE)?;
        install(&self.out.join(NOTICES), &folder.join(NOTICES), FILE_MODE)?;
        for (file, _) in FILES {
            let file = root().join(file);
            let name = file.file_name().context("the path has no file name")?;
            install(&file, &folder.join(name), FILE_MODE)?;
        }
        let archive = self.out.join(format!("{name}.tar.gz"));
        let mut tar = Command::new("tar");
        tar.args(["--create", "--gzip", "--owner=0", "--group=0", "--file"]);
        run(tar
            .arg(&archive)
            .arg("--directory")
            .arg(place.path())
            .arg(name))?;
        Ok(archive)
    }
}

/// Creates the Debian package of `program` in the directory `out`.
fn debian(program: &Path, out: &Path) -> Result<PathBuf> {
    let place = tempfile::tempdir().context("creating a directory for the package")?;
    let tree = place.path().join("tree");
    install(program, &tree.join("usr/bin/dd-node"), EXECUTABLE_MODE)?;
    install(
        &out.join(NOTICES),
        &tree.join("usr/share/doc/dd-node").join(NOTICES),
        FILE_MODE,
    )?;
    for (file, to) in FILES {
        install(&root().join(file), &tree.join(to), FILE_MODE)?;
    }
    let debian = root().join("dd-extension/packaging/debian");
    for script in SCRIPTS {
        install(
            &debian.join(script),
            &tree.join("DEBIAN").join(script),
            EXECUTABLE_MODE,
        )?;
    }
    let control = read_to_string(debian.join("control")).context("reading the control file")?;
    let control = format!("{control}Version: {VERSION}\n");
    for (name, text) in [("control", control.as_str()), ("conffiles", CONFFILES)] {
        let made = place.path().join(name);
        write(&made, text).with_context(|| format!("writing {name}"))?;
        install(&made, &tree.join("DEBIAN").join(name), FILE_MODE)?;
    }
    let package = out.join(format!("dd-node_{VERSION}_amd64.deb"));
    let mut make = Command::new("dpkg-deb");
    make.args(["--root-owner-group", "--build"]);
    run(make.arg(tree).arg(&package).stdout(Stdio::null()))?;
    Ok(package)
}

fn build_static() -> Result<PathBuf> {
    let missing = missing();
    ensure!(
        missing.is_empty(),
        "missing prerequisites:\n{}",
        missing.join("\n")
    );
    build("dd-node", Profile::Static)
}

/// Lists the missing build prerequisites, each with the command that installs it.
fn missing() -> Vec<String> {
    let mut missing = Vec::new();
    if !has_target() {
        missing.push(format!(
            "  Rust standard library for {STATIC_TARGET}: rustup target add {STATIC_TARGET}"
        ));
    }
    for (program, debian, fedora) in [
        ("musl-gcc", "musl-tools", "musl-gcc"),
        ("dpkg-deb", "dpkg", "dpkg"),
    ] {
        if !is_installed(program) {
            missing.push(format!(
                "  {program}: apt-get install {debian} (Fedora: dnf install {fedora})"
            ));
        }
    }
    missing
}

fn has_target() -> bool {
    let folder = Command::new("rustc")
        .current_dir(root())
        .args(["--print", "target-libdir", "--target", STATIC_TARGET])
        .output();
    folder.is_ok_and(|output| Path::new(String::from_utf8_lossy(&output.stdout).trim()).is_dir())
}

/// Copies a file and creates its parent directories. Sets `mode` explicitly, so that permissions do
/// not depend on the checkout.
fn install(from: &Path, to: &Path, mode: &str) -> Result<()> {
    let mut install = Command::new("install");
    run(install.args(["-D", "-m", mode]).arg(from).arg(to))
}

fn run(command: &mut Command) -> Result<()> {
    let name = OsStr::to_string_lossy(command.get_program()).into_owned();
    let status = command.status();
    let status = status.with_context(|| format!("starting {name}"))?;
    ensure!(status.success(), "{name} failed: {status}");
    Ok(())
}
