//! Exclusive locks on files.
//!
//! On Android, those of `std` always fail before Rust 1.98. We call `flock` ourselves there, and
//! also on Linux, where it is tested. That is the same lock as the one that `std` takes.

pub(super) use imp::{try_lock, unlock};

#[cfg(any(target_os = "android", target_os = "linux"))]
mod imp {
    use std::fs::{File, TryLockError};
    use std::io;

    use rustix::fs::{FlockOperation, flock};
    use rustix::io::Errno;

    pub(crate) fn try_lock(file: &File) -> Result<(), TryLockError> {
        flock(file, FlockOperation::NonBlockingLockExclusive).map_err(|error| match error {
            Errno::WOULDBLOCK => TryLockError::WouldBlock,
            error => TryLockError::Error(error.into()),
        })
    }

    pub(crate) fn unlock(file: &File) -> io::Result<()> {
        Ok(flock(file, FlockOperation::Unlock)?)
    }
}

#[cfg(not(any(target_os = "android", target_os = "linux")))]
mod imp {
    use std::fs::{File, TryLockError};
    use std::io;

    pub(crate) fn try_lock(file: &File) -> Result<(), TryLockError> {
        file.try_lock()
    }

    pub(crate) fn unlock(file: &File) -> io::Result<()> {
        file.unlock()
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{File, TryLockError};

    use super::*;

    /// Version 0.1.6 calls `File::try_lock`.
    #[test]
    fn our_lock_and_that_of_std_exclude_each_other() {
        let directory = tempfile::tempdir().unwrap();
        let [ours, older] = [(); 2].map(|()| File::create(directory.path().join("lock")).unwrap());
        try_lock(&ours).unwrap();
        assert!(matches!(older.try_lock(), Err(TryLockError::WouldBlock)));
        unlock(&ours).unwrap();
        older.try_lock().unwrap();
        assert!(matches!(try_lock(&ours), Err(TryLockError::WouldBlock)));
    }
}
