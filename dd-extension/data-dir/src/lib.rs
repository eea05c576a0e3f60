//! The files of a node. This is an inner crate of `dd-extension`, and has no stable API of its own.
//!
//! Nothing here needs a running store, and all calls block. `dd-gossip` defines the format of the
//! data files.
//!
//! * `data_dir` locks the directory, and saves the member list and other small files.
//! * `files` stores the data files, and `aside` tracks those that the node has stopped using.
//! * `history` keeps superseded data files, and `uptime` records which times they cover.
//! * `stamp` detects that a directory was copied.
//! * `verify`, `restore` and `backup_folder` check, restore and receive backups.
//! * `file_system` and `ownership` wrap the system calls, and add remedies to their errors.

#[macro_use]
mod log;

mod aside;
mod backup_folder;
mod data_dir;
mod error;
mod file_system;
mod files;
mod history;
#[cfg(unix)]
mod ownership;
mod read_error;
mod restore;
mod shell;
mod stamp;
mod uptime;
mod verify;

pub use aside::{aside_files, has_baseline, mark_merged, read_baseline, write_baseline};
pub use backup_folder::BackupFolder;
pub use data_dir::{
    DataDir, HistoryStart, LOCK_FILE, MEMBERS_FILE, members_text, read_at, read_members,
    store_files,
};
pub use error::FolderError;
pub use file_system::{FreeSpace, drop_cached, explain, explain_creation, free_space};
pub use files::DataDirFiles;
pub use history::Past;
pub use read_error::{FileDamage, HistoryError, VerifyError};
pub use restore::{RestoreError, restore, restore_for_cluster};
pub use shell::shell_quote;
pub use stamp::withhold_vote_of_copy;
pub use verify::{DataReport, MAX_READ_ATTEMPTS, for_each_event, io_error, read_error, verify};
