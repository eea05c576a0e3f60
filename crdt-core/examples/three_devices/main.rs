//! A phone and a laptop that sync a notebook through a server. `device.rs` has the recipe.
//!
//! The network loses and damages messages. The phone is restored from a backup, and the laptop's
//! file is damaged twice.
//!
//! ```text
//! cargo run -p crdt-core --example three_devices
//! ```

mod device;
#[cfg(test)]
mod tests;

use std::fs;

use device::{Device, Result, Role};

const SERVER: &str = "server";
/// More timer ticks than a sync over the lossy network takes.
const MAX_TICKS: usize = 100;

/// Loses every fifth message, and damages every eleventh.
#[derive(Default)]
struct Network {
    sent: usize,
}

impl Network {
    /// Carries `message`, if there is one, from the peer `from`.
    fn carry(&mut self, message: Option<Vec<u8>>, from: &str, to: &mut Device) -> Result {
        let Some(mut message) = message else {
            return Ok(());
        };
        self.sent += 1;
        if self.sent.is_multiple_of(5) {
            return Ok(());
        }
        if self.sent.is_multiple_of(11) {
            message.pop();
        }
        to.receive(from, &message)?;
        Ok(())
    }

    /// Connects `client` to `server`, and returns the server's name for it.
    fn connect(&mut self, name: &str, client: &mut Device, server: &mut Device) -> Result<String> {
        let (_, from_client) = client.connect(SERVER)?;
        let (peer, from_server) = server.connect(name)?;
        self.carry(Some(from_client), &peer, server)?;
        self.carry(Some(from_server), SERVER, client)?;
        Ok(peer)
    }

    /// Stands in for the timers of connected devices, until none has anything to send.
    fn settle(&mut self, server: &mut Device, clients: &mut [(String, &mut Device)]) -> Result {
        for _ in 0..MAX_TICKS {
            let before = self.sent;
            for (peer, client) in &mut *clients {
                self.carry(client.poll(SERVER)?, peer, server)?;
                self.carry(server.poll(peer)?, SERVER, client)?;
            }
            if self.sent == before {
                return Ok(());
            }
        }
        Err("the devices keep sending".into())
    }

    /// Connects the named `clients`, syncs them, and disconnects them again.
    fn sync<const N: usize>(
        &mut self,
        server: &mut Device,
        clients: [(&str, &mut Device); N],
    ) -> Result {
        let mut connected = Vec::new();
        for (name, client) in clients {
            connected.push((self.connect(name, client, server)?, client));
        }
        self.settle(server, &mut connected)?;
        for (peer, client) in connected {
            server.disconnect(&peer);
            client.disconnect(SERVER);
            assert_eq!(client.notes.view(), server.notes.view());
        }
        println!("All have {:?}\n", server.notes.view());
        Ok(())
    }
}

fn main() -> Result {
    let directory = tempfile::tempdir()?;
    let path = |name| directory.path().join(name);
    let mut server = Device::start(&path(SERVER), Role::Server)?;
    let mut phone = Device::start(&path("phone"), Role::Client)?;
    let mut laptop = Device::start(&path("laptop"), Role::Client)?;
    let mut network = Network::default();

    println!("Both clients write while they are offline.");
    phone.write("shopping", "milk")?;
    let backup = fs::read(path("phone"))?;
    phone.write("garden", "water the roses")?;
    laptop.write("work", "send the report")?;
    network.sync(
        &mut server,
        [("phone", &mut phone), ("laptop", &mut laptop)],
    )?;

    println!("The server restarts. The phone is restored from a backup, and writes at once.");
    drop((server, phone));
    server = Device::start(&path(SERVER), Role::Server)?;
    fs::write(path("phone"), backup)?;
    phone = Device::start(&path("phone"), Role::Client)?;
    phone.write("travel", "book the train")?;
    network.sync(
        &mut server,
        [("phone", &mut phone), ("laptop", &mut laptop)],
    )?;

    for (what, mut bytes) in [
        ("with", fs::read(path("laptop"))?),
        ("without", laptop.notes.encode()),
    ] {
        println!("A bit flips in a file {what} a checksum.");
        drop(laptop);
        *bytes.last_mut().ok_or("the file is empty")? ^= 1;
        fs::write(path("laptop"), bytes)?;
        laptop = Device::start(&path("laptop"), Role::Client)?;
        network.sync(&mut server, [("laptop", &mut laptop)])?;
    }

    println!("The phone writes again, and sends that as a request.");
    phone.write("work", "the report is sent")?;
    assert!(phone.request(SERVER, |request| server.respond("phone", &request))?);
    network.sync(&mut server, [("laptop", &mut laptop)])?;

    drop(laptop);
    let notes = Device::start(&path("laptop"), Role::Client)?.notes;
    let notes = notes.view();
    assert!(notes.keys().eq(["garden", "shopping", "travel", "work"]));
    assert_eq!(notes.get("work")?.as_deref(), Some("the report is sent"));
    // A file and a lock for each device, and the laptop's two old values.
    assert_eq!(fs::read_dir(&directory)?.count(), 8);
    Ok(())
}
