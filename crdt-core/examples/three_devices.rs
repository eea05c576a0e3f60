//! A phone and a laptop that sync a notebook through a server. Each device has its own file.
//!
//! The network loses and damages messages. The phone is restored from a backup, and the laptop's
//! file is damaged twice.
//!
//! ```text
//! cargo run -p crdt-core --example three_devices
//! ```

use std::error::Error;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use crdt_core::{Causal, LwwMap, ReplicaId, SyncError, Timestamp};

type Result<T = ()> = std::result::Result<T, Box<dyn Error>>;

/// Maps each note's title to its text.
type Notes = LwwMap<String, String>;

const SERVER: &str = "server";

struct Device {
    name: &'static str,
    file: PathBuf,
    notes: Causal<Notes>,
}

impl Device {
    /// Loads the device's file under a new id, which makes it safe to restore that file.
    fn start(name: &'static str, directory: &Path) -> Result<Self> {
        let file = directory.join(name);
        let notes = Causal::new(random_id()?);
        let mut device = Self { name, file, notes };
        let bytes = match fs::read(&device.file) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(device),
            bytes => bytes?,
        };
        match Causal::load(&bytes, random_id()?) {
            Ok(notes) => device.notes = notes,
            Err(error) => {
                println!("{name}: {error}");
                device.start_again(&bytes)?;
            }
        }
        Ok(device)
    }

    /// Keeps the `old` value in a file for the user, and continues with an empty one.
    fn start_again(&mut self, old: &[u8]) -> Result {
        let copy = format!("{}-{}.old", self.name, self.notes.replica());
        write_atomically(&self.file.with_file_name(&copy), old)?;
        println!("{}: starting again; the old notes are in {copy}", self.name);
        self.notes = Causal::new(random_id()?);
        self.save()
    }

    fn save(&self) -> Result {
        Ok(write_atomically(&self.file, &self.notes.save())?)
    }

    fn write(&mut self, title: &str, text: &str) -> Result {
        let millis = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis();
        let now = Timestamp::from_millis(millis.try_into()?);
        self.notes
            .update_at(now, |notes| notes.insert(title, text))?;
        self.save()
    }

    /// Returns the message to send to `peer`, if there is one.
    fn poll(&mut self, peer: &str) -> Result<Option<Vec<u8>>> {
        if !self.notes.needs_sync(peer) {
            return Ok(None);
        }
        let message = self.notes.sync_message(peer);
        self.save()?;
        Ok(Some(message))
    }

    fn receive(&mut self, peer: &str, message: &[u8]) -> Result {
        let before = self.notes.snapshot();
        match self.notes.receive(peer, message) {
            Ok(()) => self.save()?,
            Err(SyncError::Diverged) if peer == SERVER => self.start_again(&self.notes.save())?,
            Err(error) => println!("{}: from {peer}: {error}", self.name),
        }
        for (title, _old, _new) in before.view().differences(&self.notes.view()) {
            println!("{}: redrawing {title:?}", self.name);
        }
        Ok(())
    }
}

fn random_id() -> Result<ReplicaId> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes)?;
    Ok(ReplicaId::from_bytes(bytes))
}

/// Replaces `path`, so that a crash leaves either the old or the new contents.
fn write_atomically(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("new");
    let mut file = File::create(&temporary)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(temporary, path)?;
    #[cfg(unix)]
    File::open(path.with_file_name("."))?.sync_all()?;
    Ok(())
}

/// Loses every fifth message, and damages every eleventh.
#[derive(Default)]
struct Network {
    sent: usize,
}

impl Network {
    fn carry(&mut self, from: &mut Device, to: &mut Device) -> Result {
        let Some(mut message) = from.poll(to.name)? else {
            return Ok(());
        };
        self.sent += 1;
        if self.sent.is_multiple_of(5) {
            return Ok(());
        }
        if self.sent.is_multiple_of(11) {
            message.pop();
        }
        to.receive(from.name, &message)
    }

    /// Stands in for the devices' timers, until none has anything to send.
    fn run(&mut self, server: &mut Device, mut clients: [&mut Device; 2]) -> Result {
        loop {
            let before = self.sent;
            for client in &mut clients {
                self.carry(client, server)?;
                self.carry(server, client)?;
            }
            if self.sent == before {
                break;
            }
        }
        assert!(
            clients
                .iter()
                .all(|it| it.notes.view() == server.notes.view())
        );
        println!("All have {:?}\n", server.notes.view());
        Ok(())
    }
}

fn main() -> Result {
    let directory = tempfile::tempdir()?;
    let start = |name| Device::start(name, directory.path());
    let mut server = start(SERVER)?;
    let mut phone = start("phone")?;
    let mut laptop = start("laptop")?;
    let mut network = Network::default();

    println!("Both clients write while they are offline.");
    phone.write("shopping", "milk")?;
    let backup = fs::read(&phone.file)?;
    phone.write("garden", "water the roses")?;
    laptop.write("work", "send the report")?;
    network.run(&mut server, [&mut phone, &mut laptop])?;

    println!("The server restarts. The phone is restored from a backup, and writes at once.");
    server = start(SERVER)?;
    fs::write(&phone.file, backup)?;
    phone = start("phone")?;
    phone.write("travel", "book the train")?;
    network.run(&mut server, [&mut phone, &mut laptop])?;

    for (what, mut bytes) in [
        ("with", laptop.notes.save()),
        ("without", laptop.notes.encode()),
    ] {
        println!("A bit flips in a file {what} a checksum.");
        *bytes.last_mut().ok_or("the file is empty")? ^= 1;
        fs::write(&laptop.file, bytes)?;
        laptop = start("laptop")?;
        network.run(&mut server, [&mut phone, &mut laptop])?;
    }

    let notes = start("laptop")?.notes;
    assert!(
        notes
            .view()
            .keys()
            .eq(["garden", "shopping", "travel", "work"])
    );
    assert_eq!(
        notes.view().get("work")?.as_deref(),
        Some("send the report")
    );
    // One file for each device, and the laptop's two old values.
    assert_eq!(fs::read_dir(&directory)?.count(), 5);
    Ok(())
}

#[test]
fn the_devices_keep_all_notes() -> Result {
    main()
}
