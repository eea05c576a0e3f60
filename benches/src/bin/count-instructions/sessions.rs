//! Benchmarks for keys with a TTL and a name of 44 bytes, as a session store writes them.

use std::time::Duration;

use benches::spread;
use crdt_core::LwwRegister;
use dd_gossip::{Config, Replica, Time, UpdateError};

use crate::counted;
use crate::store::{BATCH, config, some};

const TTL: Duration = Duration::from_secs(3600);

fn key(n: u64) -> Vec<u8> {
    let (high, low) = (spread(n), spread(!n));
    format!("session:{high:016x}{low:016x}{:04x}", n as u16).into_bytes()
}

/// A replica without peers, whose wall clock is the time since its start.
struct Sessions {
    replica: Replica,
    now: Time,
}

impl Sessions {
    fn filled(size: u64) -> Self {
        let config = Config {
            peers: Vec::new(),
            ..config(0)
        };
        let mut sessions = Self {
            replica: Replica::new(config, Time::ZERO),
            now: Time::ZERO,
        };
        // A new replica keeps a second index of its deadlines, until it trusts its clock.
        sessions.advance(TTL);
        (0..size).for_each(|n| sessions.write(&key(n)));
        sessions
    }

    fn wall(&self) -> u64 {
        self.now.since_start().as_millis() as u64
    }

    fn advance(&mut self, by: Duration) {
        self.now = self.now + by;
        self.replica.set_wall(self.now, self.wall());
        self.replica.handle_timeout(self.now);
    }

    fn write(&mut self, key: &[u8]) {
        self.now = self.now + Duration::from_micros(250);
        let (now, wall) = (self.now, self.wall());
        let written = self.replica.update_keys::<_, UpdateError>(now, wall, |tx| {
            tx.edit::<LwwRegister<u64>>(key).set(&wall);
            tx.begin_life(key, Some(wall + TTL.as_millis() as u64));
            Ok(())
        });
        written.expect("the value is within the limits");
    }
}

pub(crate) fn renew(size: u64) -> usize {
    let mut sessions = Sessions::filled(size);
    let keys: Vec<_> = some(size).map(key).collect();
    counted(&mut || keys.iter().for_each(|key| sessions.write(key)));
    BATCH as usize
}

/// Counts hiding all keys once their deadlines have passed, without deleting them.
pub(crate) fn expire(size: u64) -> usize {
    let mut sessions = Sessions::filled(size);
    sessions.advance(Duration::ZERO);
    assert_eq!(sessions.replica.expiring_key_count(), size as usize);
    counted(&mut || {
        sessions.advance(TTL);
        while sessions.replica.expiring_key_count() > 0 {
            sessions.advance(Duration::ZERO);
        }
    });
    size as usize
}
