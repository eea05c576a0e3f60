//! Disables transparent huge pages for this process.
//!
//! Where they are set to `always`, as on Debian and RHEL, the kernel merges partly used ranges into
//! 2 MB pages in the background. That makes the gaps which the allocator has returned resident
//! again, so even an idle node can grow to its memory ceiling. mimalloc's `no_thp` feature makes the
//! same call, but does not report a failure.

use std::io;

/// Stops the kernel from giving this process any more huge pages. Call this before the heap grows,
/// because existing huge pages stay.
#[cfg(target_os = "linux")]
pub(crate) fn disable() -> io::Result<()> {
    Ok(rustix::thread::disable_transparent_huge_pages(true)?)
}

/// Does nothing: this platform has no such setting.
#[cfg(not(target_os = "linux"))]
pub(crate) fn disable() -> io::Result<()> {
    Ok(())
}
