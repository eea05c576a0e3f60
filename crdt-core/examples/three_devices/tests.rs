//! What the recipe protects against.

use std::fs;
use std::path::PathBuf;

use tempfile::TempDir;

use crate::device::{Device, Result, Role};
use crate::{Network, SERVER};

struct Files(TempDir);

impl Files {
    fn new() -> Result<Self> {
        Ok(Self(tempfile::tempdir()?))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn start(&self, name: &str) -> Result<Device> {
        let role = if name == SERVER {
            Role::Server
        } else {
            Role::Client
        };
        Device::start(&self.path(name), role)
    }

    /// Returns the contents of the copies that devices have kept for their users.
    fn copies(&self) -> Result<Vec<Vec<u8>>> {
        let mut copies = Vec::new();
        for entry in fs::read_dir(&self.0)? {
            let path = entry?.path();
            if path.extension().is_some_and(|it| it == "old") {
                copies.push(fs::read(path)?);
            }
        }
        Ok(copies)
    }

    /// Starts a device with enough notes that the next one is appended to its file.
    fn start_with_notes(&self, name: &str) -> Result<Device> {
        let mut device = self.start(name)?;
        let fill = |notes: &mut crdt_core::LwwMapEdit<'_, String, String>| {
            (1..NOTES).for_each(|n| notes.insert(&n.to_string(), "text"));
        };
        device
            .notes
            .update_at(crdt_core::Timestamp::from_millis(1), fill)?;
        device.write("0", "text")?;
        Ok(device)
    }
}

const NOTES: usize = 100;

fn count(device: &Device) -> usize {
    device.notes.view().len()
}

#[test]
fn the_devices_keep_all_notes() -> Result {
    crate::main()
}

#[test]
fn a_second_window_cannot_open_the_file() -> Result {
    let files = Files::new()?;
    let mut first = files.start("laptop")?;
    // This replaces the file, which must not release the lock.
    first.write("work", "send the report")?;
    let error = files.start("laptop").err().ok_or("it opened twice")?;
    assert!(error.to_string().contains("already open"), "{error}");
    drop(first);
    assert_eq!(count(&files.start("laptop")?), 1);
    Ok(())
}

/// Earlier versions of the recipe call `File::try_lock`.
#[test]
fn the_lock_excludes_that_of_the_standard_library() -> Result {
    let files = Files::new()?;
    let device = files.start("laptop")?;
    let older = fs::File::create(files.path("laptop.lock"))?;
    assert!(matches!(
        older.try_lock(),
        Err(fs::TryLockError::WouldBlock)
    ));
    drop(device);
    older.try_lock()?;
    assert!(files.start("laptop").is_err());
    Ok(())
}

#[test]
fn two_replicas_of_one_device_both_get_edits() -> Result {
    let (files, mut network) = (Files::new()?, Network::default());
    let mut server = files.start(SERVER)?;
    let mut windows = [files.start("one")?, files.start("other")?];
    let mut connected = Vec::new();
    for window in &mut windows {
        connected.push((network.connect("laptop", window, &mut server)?, window));
    }
    for notes in 1..=5 {
        network.settle(&mut server, &mut connected)?;
        server.write(&notes.to_string(), "text")?;
        network.settle(&mut server, &mut connected)?;
        assert!(connected.iter().all(|(_, window)| count(window) == notes));
    }
    Ok(())
}

#[test]
fn a_reconnect_repairs_a_restored_server() -> Result {
    let (files, mut network) = (Files::new()?, Network::default());
    let (mut server, mut phone) = (files.start(SERVER)?, files.start("phone")?);
    network.sync(&mut server, [("phone", &mut phone)])?;
    let backup = fs::read(files.path(SERVER))?;
    phone.write("shopping", "milk")?;
    network.sync(&mut server, [("phone", &mut phone)])?;
    drop(server);
    fs::write(files.path(SERVER), backup)?;
    server = files.start(SERVER)?;
    assert_eq!(phone.poll(SERVER)?, None, "the phone can't know");

    // This server only speaks when it is spoken to.
    let (_, greeting) = phone.connect(SERVER)?;
    server.notes.receive("phone", &greeting)?;
    phone.receive(SERVER, &server.message("phone")?)?;
    for _ in 0..3 {
        if let Some(request) = phone.poll(SERVER)? {
            phone.receive(SERVER, &server.respond("phone", &request)?)?;
        }
    }
    assert_eq!(count(&server), 1);
    Ok(())
}

#[test]
fn nothing_is_sent_until_it_is_on_the_disk() -> Result {
    let files = Files::new()?;
    let (mut server, mut phone) = (files.start_with_notes(SERVER)?, files.start("phone")?);
    Network::default().sync(&mut server, [("phone", &mut phone)])?;
    phone.write("shopping", "milk")?;
    // No write to a directory succeeds.
    fs::remove_file(files.path(SERVER))?;
    fs::create_dir(files.path(SERVER))?;
    assert!(server.respond("phone", &phone.message(SERVER)?).is_err());
    assert!(server.poll("phone").is_err() && server.connect("laptop").is_err());

    fs::remove_dir(files.path(SERVER))?;
    assert!(server.poll("phone")?.is_some());
    drop(server);
    assert_eq!(count(&files.start(SERVER)?), NOTES + 1);
    Ok(())
}

#[test]
fn a_crash_during_an_append_only_loses_that_edit() -> Result {
    let files = Files::new()?;
    let mut phone = files.start_with_notes("phone")?;
    let before = fs::read(files.path("phone"))?;
    phone.write("lost", "text")?;
    drop(phone);
    let after = fs::read(files.path("phone"))?;
    assert!(after.starts_with(&before));
    fs::write(files.path("phone"), &after[..after.len() - 20])?;

    files.start("phone")?.write("kept", "text")?;
    let phone = files.start("phone")?;
    assert_eq!(count(&phone), NOTES + 1);
    assert!(phone.notes.view().contains_key("kept"));
    Ok(())
}

#[test]
fn a_hole_in_the_last_record_only_loses_that_edit() -> Result {
    let files = Files::new()?;
    let mut phone = files.start_with_notes("phone")?;
    phone.write("kept", "text")?;
    let before = fs::read(files.path("phone"))?;
    phone.write("lost", "text")?;
    drop(phone);
    let mut after = fs::read(files.path("phone"))?;
    after[before.len()..][..30].fill(0);
    fs::write(files.path("phone"), &after)?;

    files.start("phone")?.write("later", "text")?;
    assert_eq!(count(&files.start("phone")?), NOTES + 2);
    assert_eq!(files.copies()?, [after]);
    Ok(())
}

#[test]
fn the_notes_of_a_program_that_ignores_the_lock_are_kept() -> Result {
    let files = Files::new()?;
    let mut phone = files.start_with_notes("phone")?;
    let foreign = files.start_with_notes("other")?.notes.save();
    fs::write(files.path("phone"), &foreign)?;
    phone.write("shopping", "milk")?;
    drop(phone);
    assert_eq!(count(&files.start("phone")?), NOTES + 1);
    assert_eq!(files.copies()?, [foreign]);
    Ok(())
}

#[test]
fn a_file_of_another_version_stays_in_place() -> Result {
    let files = Files::new()?;
    fs::write(files.path("phone"), b"\x09later")?;
    assert!(files.start("phone").is_err());
    assert_eq!(fs::read(files.path("phone"))?, b"\x09later");
    Ok(())
}

#[test]
fn a_poll_ends_at_a_captive_portal_and_at_a_server_that_stores_nothing() -> Result {
    let files = Files::new()?;
    let (mut phone, mut requests) = (files.start_with_notes("phone")?, 0);
    let portal = |_| {
        requests += 1;
        Ok(b"<h1>Please log in</h1>".to_vec())
    };
    assert!(!phone.request(SERVER, portal)?);
    assert_eq!(requests, 1);
    let mut server = files.start(SERVER)?;
    assert!(!phone.request(SERVER, |_| server.message("phone"))?);
    Ok(())
}
