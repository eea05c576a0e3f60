//! Produces the Redis snapshot for `dd-node export`, from a running node or a backup.
//!
//! A node sends it in the chunks of a [backup](super::backup), as a sequence of records. Each has a
//! tag, a big-endian `u32` length, and either bytes of the file or a [`Report`] as JSON.

use std::cell::RefCell;
use std::io::{self, BufWriter, Write};
use std::ops::Bound;
use std::path::Path;
use std::time::UNIX_EPOCH;

use dd_redis::export::{Exporter, Outcome, describe_key};
use dd_store::BackupSlices;
use dd_store::by_bytes::{Values, View, wall};
use serde::{Deserialize, Serialize};

use super::backup::receive;
use super::client::request_with_stream;
use super::protocol::Request;
use crate::error::Failure;

const FILE_TAG: u8 = 0;
const REPORT_TAG: u8 = 1;
/// Maximum number of bytes of the file in one record.
const MAX_RECORD: usize = 64 * 1024;
/// Number of keys between two progress reports.
const KEYS_PER_REPORT: usize = 256;

/// The number of keys so far, by outcome.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Counts {
    pub(crate) exported: u64,
    /// Exported keys of which a part is missing.
    pub(crate) incomplete: u64,
    pub(crate) skipped: u64,
    pub(crate) budget_counters: u64,
}

/// News for the user of an export.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Report {
    /// The counts, and the work done and the total work. The last report has the final counts.
    Progress(Counts, (u64, u64)),
    /// Names something that is not in the file.
    Missing(String),
}

/// Exports the `keys` of `values`. `part` converts the number of visited keys to overall progress.
fn export_keys<'a>(
    exporter: &mut Exporter<impl Write>,
    values: Values<'a>,
    keys: impl Iterator<Item = &'a [u8]>,
    counts: &mut Counts,
    part: impl Fn(u64) -> (u64, u64),
    report: &mut dyn FnMut(Report) -> io::Result<()>,
) -> io::Result<()> {
    for (index, key) in keys.enumerate() {
        if index % KEYS_PER_REPORT == 0 {
            report(Report::Progress(*counts, part(index as u64)))?;
        }
        match exporter.add(values, key)? {
            Outcome::Exported => counts.exported += 1,
            Outcome::Incomplete(parts) => {
                counts.exported += 1;
                counts.incomplete += 1;
                let key = describe_key(values, key);
                report(Report::Missing(format!("exported {key} without {parts}")))?;
            }
            Outcome::Skipped(reason) => {
                counts.skipped += 1;
                let key = describe_key(values, key);
                report(Report::Missing(format!("skipped {key}: {reason}")))?;
            }
            Outcome::BudgetCounter => counts.budget_counters += 1,
            Outcome::Ignored => {}
        }
    }
    report(Report::Progress(*counts, part(u64::MAX)))
}

/// Exports the backup at `path` to `out`.
pub(crate) fn from_backup(
    path: &Path,
    out: impl Write,
    report: &mut dyn FnMut(Report),
) -> Result<(), Failure> {
    let (mut backup, now) = (BackupSlices::open(path)?, wall());
    let taken = backup
        .written()
        .and_then(|at| at.duration_since(UNIX_EPOCH).ok());
    let mut exporter = Exporter::new(out, taken.map_or(now, |at| at.as_millis() as u64));
    let (ranges, mut counts) = (backup.ranges(), Counts::default());
    let mut report = |news| {
        report(news);
        Ok(())
    };
    for (index, range) in (0..).zip(&ranges) {
        let slice = backup.load(range)?;
        let values = slice.values(now);
        let keys = values.keys_while(Bound::Included(range.start()), |key| range.contains(key));
        let len = (slice.key_count() as u64).max(1);
        let part = |done: u64| (index * len + done.min(len), ranges.len() as u64 * len);
        export_keys(&mut exporter, values, keys, &mut counts, part, &mut report)?;
    }
    Ok(exporter.finish()?)
}

/// Exports the current state of the node at `socket` to `out`.
pub(crate) fn from_node(
    socket: &Path,
    out: impl Write,
    report: &mut dyn FnMut(Report),
) -> Result<(), Failure> {
    let ((), mut node) = request_with_stream(socket, &Request::Export)?;
    let pending = Vec::new();
    receive(
        &mut node,
        &mut Records {
            pending,
            out,
            report,
        },
    )
}

/// Writes the records of an export of `view` to `out`. This runs in the node.
pub(super) fn encode(view: &View, out: &mut dyn Write) -> io::Result<()> {
    let out = RefCell::new(out);
    let send = |tag: u8, body: &[u8]| {
        let record = [&[tag][..], &(body.len() as u32).to_be_bytes(), body].concat();
        out.borrow_mut().write_all(&record)
    };
    let file = FileRecords(|bytes: &[u8]| send(FILE_TAG, bytes));
    let now = wall();
    let mut exporter = Exporter::new(BufWriter::with_capacity(MAX_RECORD, file), now);
    let values = view.values(now);
    let (keys, len) = (values.keys(Bound::Unbounded), values.len() as u64);
    let mut report = |report: Report| send(REPORT_TAG, &serde_json::to_vec(&report)?);
    let part = |done: u64| (done.min(len), len);
    export_keys(
        &mut exporter,
        values,
        keys,
        &mut Counts::default(),
        part,
        &mut report,
    )?;
    exporter.finish()
}

/// Passes the bytes of the file to a function, in pieces that fit into a record.
struct FileRecords<F>(F);

impl<F: Fn(&[u8]) -> io::Result<()>> Write for FileRecords<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let piece = &bytes[..bytes.len().min(MAX_RECORD)];
        (self.0)(piece).map(|()| piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Separates the records that a node sends into the file and the reports.
struct Records<'a, W> {
    /// The start of a record that has not arrived completely.
    pending: Vec<u8>,
    out: W,
    report: &'a mut dyn FnMut(Report),
}

impl<W: Write> Write for Records<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.pending.extend_from_slice(bytes);
        let mut rest = &self.pending[..];
        while let Some((&[tag, len @ ..], after)) = rest.split_first_chunk::<5>()
            && let Some((body, after)) = after.split_at_checked(u32::from_be_bytes(len) as usize)
        {
            match tag {
                FILE_TAG => self.out.write_all(body)?,
                _ => (self.report)(serde_json::from_slice(body)?),
            }
            rest = after;
        }
        self.pending.drain(..self.pending.len() - rest.len());
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}
