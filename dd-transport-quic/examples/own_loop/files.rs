//! A data directory for [`DiskLog`](dd_gossip::disk::DiskLog). Only one process may use it at a
//! time.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use dd_gossip::disk::Storage;

pub(crate) struct Files(PathBuf);

impl Files {
    pub(crate) fn open(directory: &Path) -> io::Result<Self> {
        fs::create_dir_all(directory)?;
        Ok(Self(directory.to_owned()))
    }

    fn writable(&self, file: &str) -> io::Result<File> {
        File::options().write(true).open(self.0.join(file))
    }
}

/// Makes the names of the files durable. Only Unix can open a directory for that.
pub(crate) fn sync_directory(directory: &Path) -> io::Result<()> {
    match cfg!(unix) {
        true => File::open(directory)?.sync_all(),
        false => Ok(()),
    }
}

impl Storage for Files {
    fn list(&mut self) -> io::Result<Vec<(String, u64)>> {
        let mut files = Vec::new();
        for entry in fs::read_dir(&self.0)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            files.push((name, entry.metadata()?.len()));
        }
        Ok(files)
    }

    fn read(&mut self, file: &str, from: u64, mut into: &mut [u8]) -> io::Result<usize> {
        let mut file = File::open(self.0.join(file))?;
        file.seek(SeekFrom::Start(from))?;
        let copied = io::copy(&mut file.take(into.len() as u64), &mut into)?;
        Ok(copied as usize)
    }

    fn create(&mut self, file: &str) -> io::Result<()> {
        File::create(self.0.join(file)).map(drop)
    }

    fn append(&mut self, file: &str, bytes: &[u8]) -> io::Result<()> {
        let mut file = self.writable(file)?;
        file.seek(SeekFrom::End(0))?;
        file.write_all(bytes)
    }

    fn sync(&mut self, file: &str) -> io::Result<()> {
        self.writable(file)?.sync_all()?;
        sync_directory(&self.0)
    }

    fn truncate(&mut self, file: &str, length: u64) -> io::Result<()> {
        self.writable(file)?.set_len(length)
    }

    fn rename(&mut self, file: &str, to: &str) -> io::Result<()> {
        if self.0.join(to).try_exists()? {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        fs::rename(self.0.join(file), self.0.join(to))?;
        sync_directory(&self.0)
    }

    fn remove(&mut self, file: &str) -> io::Result<()> {
        fs::remove_file(self.0.join(file))
    }
}
