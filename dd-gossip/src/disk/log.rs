//! The files of a store: one base with the commits behind it, and its replacement when it has grown.

use std::io::ErrorKind;
use std::time::Duration;

use crdt_core::{Context, holds};

use crate::disk::error::{DiskError, OpenError};
use crate::disk::files::Files;
use crate::disk::reader::{DiskFile, Restored, Unread, read};
use crate::disk::record::{FORMAT, MAX_RECORD, Mark, Record};
use crate::disk::snapshot::{DiskSnapshot, Kept};
use crate::rng::Rng;
use crate::{ClusterId, NodeId};

/// The ending of a file that counts, and that of one that is being written.
const WHOLE: &str = ".dd";
const PARTIAL: &str = ".new";
/// Where files go that can't be used, or hold events found nowhere else.
const ASIDE: &str = "aside-";
/// Bytes between two syncs of a base, so that the last one is short.
const SYNC_EVERY: u64 = 8 * 1024 * 1024;
/// Commits up to this length, or up to half of the base, are kept before a new base is written.
const MIN_COMMITS: u64 = 16 * 1024 * 1024;

/// The files of a store on disk. Calls block.
#[derive(Debug)]
pub struct DiskLog<F> {
    files: F,
    cluster: ClusterId,
    node: NodeId,
    rng: Rng,
    /// The number of the next file.
    next: u64,
    min_commits: u64,
    max_record: usize,
    current: Option<Current>,
    /// A whole file that may have got its name by a call that failed. It goes with the next one: otherwise each attempt
    /// would leave another copy.
    half_named: Option<Current>,
    /// Files that can't be used, or not to their end, or have events that are found nowhere else. They are renamed once
    /// a new file has the state.
    to_set_aside: Vec<String>,
}

/// The file that counts.
#[derive(Debug)]
struct Current {
    name: String,
    mark: Mark,
    length: u64,
    /// From this length on a new base is written.
    compact_at: u64,
    kept: Kept,
    /// Where a vote behind the last commit begins.
    vote: Option<u64>,
    /// An append or a sync failed, or other files have to go: the next commit writes a new file.
    is_suspect: bool,
}

impl Current {
    /// Returns true if a snapshot has all events of the file: it is a later one of the same replica, or that of another
    /// which has them.
    fn is_contained_in(&self, snapshot: &DiskSnapshot) -> bool {
        let replica = self.kept.leaps.map(|leaps| leaps.nonce);
        replica == Some(snapshot.leaps.nonce) || has_all(snapshot.context(), &self.kept.context)
    }

    /// Returns true if a commit can bring the file up to date.
    fn is_followed_by(&self, snapshot: &DiskSnapshot) -> bool {
        !self.is_suspect && snapshot.follows(&self.kept)
    }
}

/// Returns true if all events of `former` are in a context. A seal counts more as seen than what was sealed, so that has to
/// be the same.
fn has_all(context: &Context, former: &Context) -> bool {
    former.is_subset(context) && (!former.contradicts(context) || !holds!("aside"))
}

/// Lets the caller commit to the old file while a new base is written, which takes long. It is called now and then with the
/// function that commits a snapshot, or returns `None` if it can't.
pub type Between<'b> = &'b mut dyn FnMut(&mut dyn FnMut(&DiskSnapshot) -> Option<Kept>);

/// A problem that was found and needs a look. The store goes on.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum DiskNotice {
    /// A file could not be used, or not to its end. It is kept, as `aside-` and its name once a new file is written.
    SetAside {
        /// The name of the file.
        file: String,
        /// The reason.
        reason: String,
    },
    /// The last commit was cut off by a crash: it never counted.
    TornTail {
        /// The bytes of it that were there.
        bytes: u64,
    },
    /// The last commit was dropped, and looks damaged rather than interrupted. It may have been
    /// acknowledged, so the node catches up before it votes.
    DamagedTail {
        /// The number of bytes that were removed from the file.
        bytes: u64,
    },
}

/// The files of a store, as they were found at a start.
#[derive(Debug)]
pub struct Opened<F> {
    /// The files, to be written on.
    pub log: DiskLog<F>,
    /// The state that they hold, if there is one.
    pub restored: Option<Restored>,
    /// Problems that were found.
    pub notices: Vec<DiskNotice>,
}

impl<F: Files> DiskLog<F> {
    /// Reads the files of a node. `seed` is a random number that was not used before.
    ///
    /// # Errors
    ///
    /// [`OpenError`] if they are of another node or a later version, or the system fails. Damaged files are set aside,
    /// and no error.
    pub fn open(
        mut files: F,
        cluster: &ClusterId,
        node: &NodeId,
        seed: u64,
    ) -> Result<Opened<F>, OpenError> {
        let list = files.list().map_err(DiskError::of("listing the folder"))?;
        let (mut found, mut partial) = (Vec::new(), Vec::new());
        let mut next = 1;
        for (name, length) in list {
            let number = |name: &str, end| name.strip_suffix(end)?.parse::<u64>().ok();
            if let Some(number) = number(name.strip_prefix(ASIDE).unwrap_or(&name), WHOLE) {
                next = next.max(number.saturating_add(1));
            }
            if let Some(number) = number(&name, WHOLE) {
                found.push((number, name, length));
            } else if number(&name, PARTIAL).is_some() {
                partial.push(name);
            }
        }
        found.sort_unstable();
        let mut notices = Vec::new();
        let mut log = Self {
            files,
            cluster: cluster.clone(),
            node: node.clone(),
            rng: Rng::new(seed),
            next,
            min_commits: MIN_COMMITS,
            max_record: MAX_RECORD,
            current: None,
            half_named: None,
            to_set_aside: Vec::new(),
        };
        let mut restored: Option<Restored> = None;
        for (_, name, length) in found.into_iter().rev() {
            let Some(newer) = &restored else {
                restored = log.read(&name, length, &mut notices)?;
                continue;
            };
            // A crash came between naming the new file and removing the former.
            if log.is_contained(&name, length, newer.keys.store().context())? {
                let removed = log.files.remove(&name);
                removed.map_err(DiskError::of("removing a file"))?;
            } else {
                log.to_set_aside.push(name);
            }
        }
        if !log.to_set_aside.is_empty() {
            // It may have acknowledged what is in another file.
            restored = restored.map(Restored::without_vote);
        }
        if let Some(current) = &mut log.current {
            current.is_suspect = !log.to_set_aside.is_empty();
        }
        for name in partial {
            let removed = log.files.remove(&name);
            removed.map_err(DiskError::of("removing a file"))?;
        }
        Ok(Opened {
            log,
            restored,
            notices,
        })
    }

    /// Returns true if a file is whole and has no event beyond a context.
    fn is_contained(
        &mut self,
        name: &str,
        length: u64,
        context: &Context,
    ) -> Result<bool, DiskError> {
        match self.read_own(name, length) {
            Ok(found) => {
                let has_all = has_all(context, found.restored.keys.store().context());
                Ok(has_all && !found.is_damaged)
            }
            Err(Unread::Io(error)) => Err(DiskError::of("reading a file")(error)),
            Err(_) => Ok(false),
        }
    }

    fn read_own(&mut self, name: &str, length: u64) -> Result<DiskFile, Unread> {
        let files = &mut self.files;
        let whose = Some((&self.cluster, &self.node));
        read(&mut |at, into| files.read(name, at, into), length, whose)
    }

    fn read(
        &mut self,
        name: &str,
        length: u64,
        notices: &mut Vec<DiskNotice>,
    ) -> Result<Option<Restored>, OpenError> {
        let file = || name.to_owned();
        // The system shows what a former process did not sync, and also what a sync failed to write: that one reports the
        // next sync as fine. So all of it is written, and then read from the disk. An error that no process was told of
        // comes once; what failed is not read.
        if holds!("diskread") {
            let synced = self.files.sync(name).or_else(|_| self.files.sync(name));
            synced.map_err(DiskError::of("syncing a file"))?;
        }
        if holds!("diskcache") {
            let dropped = self.files.drop_cached(name);
            dropped.map_err(DiskError::of("reading a file anew"))?;
        }
        let found = match self.read_own(name, length) {
            Ok(found) => found,
            Err(Unread::Damaged(reason)) => {
                notices.push(self.set_aside(name, reason));
                return Ok(None);
            }
            Err(Unread::Format { found }) => {
                let (file, known) = (file(), FORMAT);
                return Err(OpenError::Format { file, found, known });
            }
            Err(Unread::Other {
                cluster,
                node: found,
            }) => {
                let file = file();
                return Err(OpenError::OtherNode {
                    file,
                    found,
                    cluster,
                });
            }
            Err(Unread::Io(error)) => return Err(DiskError::of("reading a file")(error).into()),
        };
        if found.is_damaged {
            // The state before the damage counts, and a new file is written.
            let reason = format!("it is damaged behind byte {}", found.end);
            notices.push(self.set_aside(name, reason));
            return Ok(Some(found.restored));
        }
        if found.end < length {
            let bytes = length - found.end;
            notices.push(match found.restored.is_in_doubt {
                true => DiskNotice::DamagedTail { bytes },
                false => DiskNotice::TornTail { bytes },
            });
            let cut = self.files.truncate(name, found.end);
            cut.map_err(DiskError::of("cutting a file"))?;
            let synced = self.files.sync(name);
            synced.map_err(DiskError::of("syncing a file"))?;
        }
        self.current = Some(Current {
            name: name.to_owned(),
            mark: found.mark,
            length: found.end,
            compact_at: self.compact_at(found.base),
            kept: Kept {
                context: found.restored.keys.context().clone(),
                floor: found.restored.keys.store().floor().clone(),
                leaps: None,
            },
            vote: found.vote,
            is_suspect: false,
        });
        Ok(Some(found.restored))
    }

    fn set_aside(&mut self, name: &str, reason: String) -> DiskNotice {
        self.to_set_aside.push(name.to_owned());
        let file = name.to_owned();
        DiskNotice::SetAside { file, reason }
    }

    /// The replica that goes on with the restored state: commits follow on the file as it is.
    pub fn adopt(&mut self, snapshot: &DiskSnapshot) {
        if let Some(current) = &mut self.current
            && current.kept.context == *snapshot.context()
        {
            current.kept.leaps = Some(snapshot.leaps);
        }
    }

    /// The state that is on disk: that of an empty store if there is no file.
    pub fn kept(&self) -> Kept {
        let kept = self.current.as_ref().map(|current| current.kept.clone());
        kept.unwrap_or_default()
    }

    /// Returns true if the disk is up to date with a snapshot.
    pub fn has(&self, snapshot: &DiskSnapshot) -> bool {
        self.current.as_ref().is_some_and(|current| {
            let store = &snapshot.snapshot.store;
            let is_same = current.kept.context == *store.context();
            let votes = current.vote.is_some() || !snapshot.votes;
            let is_same = is_same && votes && current.kept.floor == *store.floor();
            is_same && current.is_followed_by(snapshot)
        })
    }

    /// Clears the mark that the disk has everything that the node ever acknowledged. Call this before a process acknowledges
    /// something that is not on its disk. It needs no free space.
    ///
    /// # Errors
    ///
    /// [`DiskError`]: it may still say so.
    pub fn forget_vote(&mut self) -> Result<(), DiskError> {
        let Some(current) = &mut self.current else {
            return Ok(());
        };
        let Some(at) = current.vote else {
            return Ok(());
        };
        let cut = self.files.truncate(&current.name, at);
        cut.map_err(DiskError::of("cutting a file"))?;
        let synced = self.files.sync(&current.name);
        synced.map_err(DiskError::of("syncing a file"))?;
        (current.length, current.vote) = (at, None);
        Ok(())
    }

    /// Returns false if another program deleted or changed the file. Commits to it would be lost, so the next one writes a new
    /// file.
    ///
    /// # Errors
    ///
    /// [`DiskError`]: it is not known.
    pub fn check_file(&mut self) -> Result<bool, DiskError> {
        // The next commit writes a new file in place of a suspect one.
        let Some(current) = self.current.take_if(|current| !current.is_suspect) else {
            return Ok(true);
        };
        let length = match self.files.length(&current.name) {
            Ok(length) => length,
            Err(error) => {
                self.current = Some(current);
                return Err(DiskError::of("looking for a file")(error));
            }
        };
        let is_whole = length == Some(current.length);
        if is_whole {
            self.current = Some(current);
        } else if length.is_some() {
            self.to_set_aside.push(current.name);
        }
        Ok(is_whole)
    }

    /// Returns true if a snapshot has all events that are on disk.
    pub fn is_contained_in(&self, snapshot: &DiskSnapshot) -> bool {
        let current = self.current.as_ref();
        current.is_none_or(|current| current.is_contained_in(snapshot))
    }

    /// Sets how many bytes of commits are kept before a new base is written, 16 MiB by default.
    pub fn compact_from(&mut self, bytes: u64) {
        self.min_commits = bytes;
    }

    /// Sets how many bytes of one key a file takes, 4 GiB by default and at most.
    pub fn limit_keys(&mut self, bytes: usize) {
        self.max_record = bytes.min(MAX_RECORD);
    }

    fn compact_at(&self, base: u64) -> u64 {
        base + self.min_commits.max(base / 2)
    }

    /// Bytes of the file that counts.
    pub fn size(&self) -> u64 {
        self.current.as_ref().map_or(0, |current| current.length)
    }

    /// Calls [`Files::note_current`].
    pub fn note_current(&mut self, interval: Duration) {
        self.files.note_current(interval);
    }

    /// Calls [`Files::note_stale`].
    pub fn note_stale(&mut self) {
        self.files.note_stale();
    }

    /// Brings the disk up to date with a snapshot. All of it survives a loss of power once this returns.
    ///
    /// # Errors
    ///
    /// [`DiskError`]: the disk has what it had. The next call tries again, with all that is new by then.
    pub fn commit(&mut self, snapshot: &DiskSnapshot) -> Result<Kept, DiskError> {
        self.commit_with(snapshot, &mut |_| {})
    }

    /// As [`commit`](Self::commit), with commits [between](Between) the parts of a new base. What these return is durable, but
    /// [`Replica::handle_kept`](crate::Replica::handle_kept) is told of it only with what this function returns.
    ///
    /// # Errors
    ///
    /// As of [`commit`](Self::commit).
    pub fn commit_with(
        &mut self,
        snapshot: &DiskSnapshot,
        between: Between<'_>,
    ) -> Result<Kept, DiskError> {
        let current = self.current.as_ref();
        if !current.is_some_and(|current| current.is_followed_by(snapshot)) {
            return self.write_base(snapshot, between);
        }
        if self.has(snapshot) {
            return Ok(self.kept());
        }
        let length = self.size();
        if current.is_some_and(|current| current.length > current.compact_at) {
            match self.write_base(snapshot, between) {
                Err(error) if self.current.as_ref().is_some_and(|file| !file.is_suspect) => {
                    tracing::warn!(node = %self.node, %error, "the file is not compacted");
                    let later = self.compact_at(self.size());
                    if let Some(current) = &mut self.current {
                        current.compact_at = later;
                        // Commits in between are newer than the snapshot.
                        if current.length > length {
                            return Ok(current.kept.clone());
                        }
                    }
                }
                result => return result,
            }
        }
        match &mut self.current {
            Some(current) => append(&mut self.files, current, snapshot, self.max_record),
            None => self.write_base(snapshot, &mut |_| {}),
        }
    }

    /// Writes a new file, and removes the former one if the new one has all of its events.
    fn write_base(
        &mut self,
        snapshot: &DiskSnapshot,
        between: Between<'_>,
    ) -> Result<Kept, DiskError> {
        let number = format!("{:08}", self.next);
        let (partial, name) = (format!("{number}{PARTIAL}"), format!("{number}{WHOLE}"));
        let mark = (self.rng.next() as u32).to_le_bytes();
        let header = Record::header(&self.cluster, &self.node);
        let mut newest = None;
        let (files, current, max) = (&mut self.files, &mut self.current, self.max_record);
        let mut step = |files: &mut dyn Files| {
            between(&mut |newer| {
                let follows = newer.leaps == snapshot.leaps;
                let current = current.as_mut().filter(|_| follows);
                let current = current.filter(|current| current.is_followed_by(newer))?;
                let kept = append(files, current, newer, max).ok()?;
                newest = Some(newer.clone());
                Some(kept)
            });
        };
        let begin = (mark, &header, max);
        let mut written = write_file(files, &partial, begin, snapshot, &mut step);
        // The new file gets the commits in between as one.
        if let (Ok((length, vote)), Some(newest)) = (&mut written, &newest) {
            let mut file = Current {
                name: partial.clone(),
                mark,
                length: *length,
                compact_at: u64::MAX,
                kept: snapshot.kept(),
                vote: *vote,
                is_suspect: false,
            };
            match append(&mut self.files, &mut file, newest, max) {
                Ok(_) => (*length, *vote) = (file.length, file.vote),
                Err(error) => written = Err(error),
            }
        }
        let snapshot = newest.as_ref().unwrap_or(snapshot);
        self.files.note_replaced(&snapshot.replaced);
        let named = written.and_then(|(length, vote)| {
            let file = Current {
                name,
                mark,
                length,
                compact_at: self.compact_at(length),
                kept: snapshot.kept(),
                vote,
                is_suspect: false,
            };
            self.take_into_use(&partial, file, snapshot)
        });
        // Its name may be taken by half of a rename.
        self.next += 1;
        if let Err(error) = named {
            if let Err(left) = self.files.remove(&partial) {
                tracing::debug!(file = partial, error = %left, "a partial file stays until the next start");
            }
            return Err(error);
        }
        self.keep_aside();
        Ok(snapshot.kept())
    }

    /// Gives a new file its name, and removes those before it.
    fn take_into_use(
        &mut self,
        partial: &str,
        file: Current,
        snapshot: &DiskSnapshot,
    ) -> Result<(), DiskError> {
        let former = match self.files.rename(partial, &file.name) {
            Ok(()) => [self.current.replace(file), self.half_named.take()],
            Err(error) => {
                // It may have its name nevertheless, and would count before commits behind the former one.
                if let Some(current) = &mut self.current {
                    current.is_suspect = true;
                }
                if let Some(earlier) = self.half_named.replace(file) {
                    self.retire(earlier, snapshot);
                }
                return Err(DiskError::of("renaming a file")(error));
            }
        };
        for former in former.into_iter().flatten() {
            self.retire(former, snapshot);
        }
        Ok(())
    }

    /// The former file goes, unless it has events that the new one lacks.
    fn retire(&mut self, former: Current, snapshot: &DiskSnapshot) {
        // Writes would otherwise be lost that no other node has, and no other file.
        if holds!("diskaside") && !former.is_contained_in(snapshot) {
            self.to_set_aside.push(former.name);
        } else if let Err(error) = self.files.remove(&former.name)
            && error.kind() != ErrorKind::NotFound
        {
            // The next start removes it.
            tracing::warn!(node = %self.node, file = former.name, %error, "a former file stays");
        }
    }

    /// Renames files that may have events found nowhere else.
    fn keep_aside(&mut self) {
        let (files, node) = (&mut self.files, &self.node);
        self.to_set_aside.retain(|name| {
            let file = format!("{ASIDE}{name}");
            let renamed = files.rename(name, &file);
            match &renamed {
                Ok(()) => tracing::warn!(%node, file, "a file that may have events found nowhere else is kept"),
                Err(error) => tracing::warn!(%node, file = name, %error, "a file is not set aside yet"),
            }
            // One that is gone was renamed by a call that failed later.
            renamed.is_err_and(|error| error.kind() != ErrorKind::NotFound)
        });
    }
}

/// Appends what a file lacks, and makes it durable.
fn append(
    files: &mut dyn Files,
    current: &mut Current,
    snapshot: &DiskSnapshot,
    max_record: usize,
) -> Result<Kept, DiskError> {
    let before = current.length;
    let (mut at, mut vote) = (before, None);
    let mut written = snapshot.since(&current.kept.context, &mut |record| {
        vote = matches!(record, Record::Vote).then_some(at);
        let bytes = record.to_bytes(current.mark, at, max_record)?;
        at += bytes.len() as u64;
        let appended = files.append(&current.name, &bytes);
        appended.map_err(DiskError::of("writing a file"))
    });
    files.note_replaced(&snapshot.replaced);
    // A write would otherwise count as kept that a loss of power takes away.
    if written.is_ok() && holds!("disksync") {
        let synced = files.sync(&current.name);
        written = synced.map_err(DiskError::of("syncing a file"));
    }
    if let Err(error) = written {
        // After a failed sync the system goes on to show everything, and reports the next one as fine: a process that
        // starts would take it for durable. If it can't be cut off either, that process finds out by `drop_cached`.
        let is_sound = matches!(error, DiskError::Full | DiskError::TooLarge { .. });
        let may_cut = holds!("diskcut") || is_sound;
        let is_cut = may_cut && files.truncate(&current.name, before).is_ok();
        current.is_suspect = !is_cut || !is_sound;
        return Err(error);
    }
    (current.length, current.vote) = (at, vote);
    current.kept = snapshot.kept();
    Ok(snapshot.kept())
}

/// Writes a whole file with one base, and makes it durable. Calls `step` after each part. Returns its length, and where a vote begins.
fn write_file(
    files: &mut dyn Files,
    name: &str,
    (mark, header, max_record): (Mark, &Record<'_>, usize),
    snapshot: &DiskSnapshot,
    step: &mut dyn FnMut(&mut dyn Files),
) -> Result<(u64, Option<u64>), DiskError> {
    let (mut at, mut synced, mut vote) = (0, 0, None);
    let created = files.create(name);
    created.map_err(DiskError::of("making a file"))?;
    let mut write = |record: &Record<'_>| {
        vote = matches!(record, Record::Vote).then_some(at);
        let bytes = record.to_bytes(mark, at, max_record)?;
        at += bytes.len() as u64;
        files
            .append(name, &bytes)
            .map_err(DiskError::of("writing a file"))?;
        if at - synced > SYNC_EVERY {
            synced = at;
            files.sync(name).map_err(DiskError::of("syncing a file"))?;
        }
        if matches!(record, Record::Part(_)) {
            step(&mut *files);
        }
        Ok(())
    };
    write(header)?;
    snapshot.base(&mut write)?;
    files.sync(name).map_err(DiskError::of("syncing a file"))?;
    Ok((at, vote))
}
