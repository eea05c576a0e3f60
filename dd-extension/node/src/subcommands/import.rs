//! The `import` subcommand, which loads a Redis snapshot into a running node.

use std::cell::Cell;
use std::fs::File;
use std::io::{self, Read, Seek, Write, stdin, stdout};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytesize::ByteSize;
use clap::Args;
use dd_redis::import::{
    Counts, Event, HOW_TO_GET_A_SNAPSHOT, ImportError, Origin, check, import_as,
};

use super::import_target::Target;
use super::import_tls::{self, Tls};
use super::progress::Progress;
use crate::config::secrets;
use crate::dates;
use crate::error::Failure;
use crate::process::output::print_error;

/// Time after which a node that neither reads nor replies counts as failed.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Imports a snapshot of Redis or Valkey (dump.rdb) through the Redis port of a running node.
/// Replaces keys that already exist. Names each key that cannot be imported, and then fails.
#[derive(Args)]
pub(crate) struct Import {
    /// The RDB file, or - for standard input. A file is checked for damage before any key is
    /// imported
    file: PathBuf,
    /// Address of the node's Redis server (its --redis), such as node-a:6379, or a URL such as
    /// redis://user:password@node-a:6379. Other users of this machine can see a password in the URL
    #[arg(long, value_name = "ADDRESS")]
    to: String,
    /// The Redis user to log in as, instead of `default` or the one in the URL
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// File containing the node's Redis password. If there are two, the first is used
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Connect with TLS, and trust the certificate authorities or the self-signed certificate in
    /// this PEM file
    #[arg(long, value_name = "FILE")]
    tls_ca: Option<PathBuf>,
    /// Name that the node's certificate must have, if it differs from the host in --to
    #[arg(long, value_name = "NAME", requires = "tls_ca")]
    tls_name: Option<String>,
}

/// A connection to the node, with or without TLS.
trait Stream: Read + Write {}

impl<S: Read + Write> Stream for S {}

impl Import {
    pub(crate) fn run(&self) -> Result<(), Failure> {
        let target = Target::parse(&self.to)?;
        if target.needs_tls && self.tls_ca.is_none() {
            return Err("a rediss:// URL needs --tls-ca with the authority to trust".into());
        }
        let user = self.user.as_deref().map(str::as_bytes);
        let user = user.or(target.user.as_deref());
        let passwords = self.password_file.as_deref().map(secrets::passwords);
        let password = passwords
            .transpose()?
            .and_then(|(all, _)| all.into_iter().next());
        let password = password.as_deref().or(target.password.as_deref());
        let name = self.tls_name.as_deref().unwrap_or(target.host());
        let tls = self.tls_ca.as_deref().map(|ca| Tls::new(ca, name));
        let tls = tls.transpose()?;
        let (source, total) = self.open(&target)?;

        let bytes = Cell::new(0);
        let mut progress = Progress::new();
        let mut last = Counts::default();
        let mut report = |event: Event<'_>| match event {
            Event::Opened(origin) => describe_origin(origin),
            Event::Progress(counts) => {
                last = counts;
                let done = counts.imported + counts.expired + counts.skipped;
                progress.update(total.map(|total| (done, total)), || {
                    let total = total.map_or_else(String::new, |total| format!(" of {total}"));
                    format!("{done}{total} keys done, {} read", ByteSize(bytes.get()))
                });
            }
            Event::Skipped {
                database,
                key,
                reason,
            } => progress.print(format_args!(
                "skipped \"{}\" in database {database}: {reason}",
                key.escape_ascii()
            )),
            Event::MemberTtlsDropped { database, key } => progress.print(format_args!(
                "dropped the member TTLs of \"{}\" in database {database}: its members no longer \
                 expire",
                key.escape_ascii()
            )),
        };
        let source = Counted {
            source,
            on_read: |total| bytes.set(total),
            total: 0,
        };
        let mut connect = || connect(&target, tls.as_ref());
        let result = import_as(source, &mut connect, user, password, &mut report);
        drop(progress);
        if result.is_ok() || last != Counts::default() {
            summarize(last)?;
        }
        let counts = result.map_err(|error| self.explain(&error, &target))?;
        if counts.function_libraries > 0 {
            print_error(
                "note: the snapshot's function libraries were ignored; nodes only run EVAL",
            );
        }
        match (counts.skipped, counts.without_member_ttls) {
            (0, 0) => Ok(()),
            (0, 1) => Err("1 key lost the TTLs of its members".into()),
            (0, keys) => Err(format!("{keys} keys lost the TTLs of their members").into()),
            (1, _) => Err("1 key was not imported".into()),
            (skipped, _) => Err(format!("{skipped} keys were not imported").into()),
        }
    }

    /// Opens the snapshot. If it is a regular file, also checks it for damage and returns its
    /// number of keys. A pipe can only be read once, so it is not checked in advance.
    fn open(&self, target: &Target) -> Result<(Box<dyn Read>, Option<u64>), Failure> {
        if self.file == Path::new("-") {
            return Ok((Box::new(stdin().lock()), None));
        }
        let in_file = |error: io::Error| format!("{}: {error}", self.file.display());
        let mut file = File::open(&self.file).map_err(in_file)?;
        let metadata = file.metadata().map_err(in_file)?;
        if !metadata.is_file() {
            return Ok((Box::new(file), None));
        }
        let (mut progress, size) = (Progress::new(), metadata.len());
        let source = Counted {
            source: &file,
            on_read: move |bytes| {
                let text = || format!("checked {} of {}", ByteSize(bytes), ByteSize(size));
                progress.update(Some((bytes, size)), text);
            },
            total: 0,
        };
        let summary = check(source)
            .map_err(|error| format!("{}. No key was imported", self.explain(&error, target)))?;
        if summary.origin.is_aof_base {
            self.refuse_outdated_base()?;
        }
        file.rewind().map_err(in_file)?;
        let verdict = match summary.has_checksum {
            true => "the file is intact",
            false => "the file has no checksum, so damaged keys and values cannot be detected",
        };
        let keys = summary.keys;
        print_error(format_args!("{verdict}; keys to import: {keys}"));
        Ok((Box::new(file), Some(keys)))
    }

    /// Fails if the file, which is the base of an append-only file, has an increment with writes
    /// beside it.
    fn refuse_outdated_base(&self) -> Result<(), Failure> {
        match find_aof_increment(&self.file) {
            Ok(None) => Ok(()),
            Ok(Some(increment)) => Err(format!(
                "{} is only the base of an append-only file, and lacks the writes in {}: \
                 {HOW_TO_GET_A_SNAPSHOT}. No key was imported",
                self.file.display(),
                increment.display()
            )
            .into()),
            Err(error) => {
                print_error(format_args!(
                    "warning: failed to look for newer writes beside the file: {error}"
                ));
                Ok(())
            }
        }
    }

    /// Adds the file or address to `error`, and the option that may help.
    fn explain(&self, error: &ImportError, target: &Target) -> String {
        let advice = match error {
            ImportError::Snapshot { .. } => return format!("{}: {error}", self.file.display()),
            ImportError::Refused(reply) if reply.starts_with("NOAUTH") => " Use --password-file.",
            ImportError::Refused(reply) if reply.starts_with("NOPERM") => {
                ". The user needs PING, INFO, SELECT, SET, RESTORE and DEL"
            }
            ImportError::NotANode(_) => ". Give --to the --redis address of a node",
            ImportError::Full(_) => ". Raise --max-memory on all nodes, and import the file again",
            ImportError::Connection(_) if self.tls_ca.is_none() => {
                ". Check that the node serves Redis there, and use --tls-ca if it requires TLS"
            }
            ImportError::Connection(error) => import_tls::advice(error),
            _ => "",
        };
        format!("{}: {error}{advice}", target.address)
    }
}

fn connect(target: &Target, tls: Option<&Tls>) -> io::Result<Box<dyn Stream>> {
    let socket = TcpStream::connect(&target.address)?;
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.set_write_timeout(Some(TIMEOUT))?;
    Ok(match tls {
        Some(tls) => Box::new(tls.wrap(socket)?),
        None => Box::new(socket),
    })
}

/// Finds a non-empty increment of the append-only file whose base is `base`. Redis calls them
/// `NAME.1.base.rdb` and `NAME.1.incr.aof`. If the base was renamed, any increment counts.
fn find_aof_increment(base: &Path) -> io::Result<Option<PathBuf>> {
    fn name_of<'a>(path: &'a Path, suffix: &str) -> Option<&'a str> {
        let numbered = path.file_name()?.to_str()?.strip_suffix(suffix)?;
        Some(numbered.rsplit_once('.')?.0)
    }
    let base = base.canonicalize()?;
    let own = name_of(&base, ".base.rdb");
    for entry in base.parent().unwrap_or(&base).read_dir()? {
        let path = entry?.path();
        let name = name_of(&path, ".incr.aof");
        if name.is_some() && (own.is_none() || name == own) && path.metadata()?.len() > 0 {
            return Ok(Some(path));
        }
    }
    Ok(None)
}

/// Prints the age of the snapshot, and warns if it may lack writes of the server that wrote it.
fn describe_origin(origin: Origin) {
    let taken = origin.taken.map(Duration::from_secs);
    let taken = taken.and_then(|since| UNIX_EPOCH.checked_add(since));
    match taken.and_then(|time| Some((time, dates::date(time)?))) {
        Some((time, date)) => {
            let age = SystemTime::now().duration_since(time).unwrap_or_default();
            let age = humantime::format_duration(Duration::from_secs(age.as_secs()));
            print_error(format_args!("the snapshot was taken {age} ago, on {date}"));
        }
        None => print_error("the snapshot does not say when it was taken"),
    }
    if origin.is_aof_base {
        print_error(format_args!(
            "warning: this is only the base of an append-only file, without any later writes. To \
             import those too, {HOW_TO_GET_A_SNAPSHOT}"
        ));
    }
}

/// Prints what became of the keys, and warns if the store has not kept them.
fn summarize(counts: Counts) -> io::Result<()> {
    let (imported, expired, skipped) = (counts.imported, counts.expired, counts.skipped);
    writeln!(
        stdout(),
        "imported: {imported}, already expired: {expired}, skipped: {skipped}"
    )?;
    match (counts.stored, counts.evicted) {
        (Some(stored), evicted @ 1..) => print_error(format_args!(
            "warning: the node evicted {evicted} keys during the import, and holds {stored}. To \
             keep all keys, raise --max-memory on all nodes and import the file again"
        )),
        (Some(stored), 0) if stored < imported => print_error(format_args!(
            "warning: the node holds only {stored} keys. The others have expired since, or were \
             deleted by a client, or evicted by another node"
        )),
        _ => {}
    }
    Ok(())
}

/// A reader that calls `on_read` with the total number of bytes read so far.
struct Counted<R, F> {
    source: R,
    on_read: F,
    total: u64,
}

impl<R: Read, F: FnMut(u64)> Read for Counted<R, F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.source.read(buffer)?;
        self.total += len as u64;
        (self.on_read)(self.total);
        Ok(len)
    }
}
