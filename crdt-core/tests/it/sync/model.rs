//! Runs the recipe with a faulty network and disks, and compares each device with the
//! specification.
//!
//! Three devices use sync messages and `save_changes`, and are sometimes rolled back to `save`. A
//! fourth only uses `encode`, deltas and whole merges.

use crdt_core::limits::MAX_TOMBSTONES;
use crdt_core::{Causal, Context, Delta, FileWrite, LoadError, OrMap, SyncError, Timestamp};
use proptest::strategy::{BoxedStrategy, Strategy, ValueTree};
use proptest::test_runner::{Config, RngSeed, TestRunner};

use crate::support::file::{perform, store};
use crate::support::oracle::Oracle;
use crate::support::random::{Random, seeds};
use crate::support::subject::{MapOp, Profile, Reading, Subject};
use crate::support::{kernel_state, replica, update};

type Book = OrMap<String, Profile>;

const NAMES: [&str; 4] = ["server", "phone", "laptop", "old"];
/// The device that has no sync messages.
const OLD: usize = 3;
const STEPS: usize = 300;
/// A key that no operation uses. Its tags make the value large enough to be worth appending to.
const BALLAST: &str = "ballast";

struct Device {
    book: Causal<Book>,
    file: Vec<u8>,
    backup: Vec<u8>,
    /// The events that this device has had since it was last restored.
    promised: Context,
}

#[derive(Clone)]
struct Packet {
    from: usize,
    to: usize,
    bytes: Vec<u8>,
}

struct World {
    seed: u64,
    random: Random,
    runner: TestRunner,
    ops: BoxedStrategy<<Book as Subject>::Op>,
    oracle: Oracle,
    devices: [Device; 4],
    links: Vec<(usize, usize)>,
    network: Vec<Packet>,
    /// Whether devices call `forget`, which forces whole transfers. It is not safe with restores.
    forgets: bool,
    has_disk_faults: bool,
    appends: usize,
    torn_appends: usize,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let devices = NAMES.map(|_| {
            let book = Causal::<Book>::new(random.id());
            Device {
                file: book.encode(),
                backup: book.encode(),
                book,
                promised: Context::new(),
            }
        });
        let mut links = vec![(0, 1), (1, 0), (0, 2), (2, 0)];
        if random.percent(50) {
            links.extend([(1, 2), (2, 1)]);
        }
        Self {
            seed,
            forgets: random.percent(25),
            random,
            runner: TestRunner::new(Config {
                rng_seed: RngSeed::Fixed(seed),
                ..Config::default()
            }),
            ops: Book::ops(),
            oracle: Oracle::default(),
            devices,
            links,
            network: Vec::new(),
            has_disk_faults: true,
            appends: 0,
            torn_appends: 0,
        }
    }

    fn step(&mut self) {
        let at = self.random.index(NAMES.len());
        match self.random.below(100) {
            0..2 if self.seed.is_multiple_of(8) => self.churn(at),
            0..12 => self.edit(at),
            12..16 => self.start(at),
            16..18 => self.devices[at].backup = self.devices[at].file.clone(),
            18..21 if self.forgets => {
                let contexts = self.devices.each_ref().map(|it| it.book.context().clone());
                self.devices[at].book.forget(&contexts);
            }
            18..20 => {
                let device = &mut self.devices[at];
                device.file.clone_from(&device.backup);
                device.promised = Context::new();
                self.start(at);
            }
            21..24 => self.catch_up(OLD, at),
            24..27 => self.catch_up(at, OLD),
            27..28 if at != OLD => {
                self.devices[at].file = self.devices[at].book.save();
                self.start(at);
            }
            27..50 => self.send(at),
            _ => self.deliver_badly(),
        }
    }

    fn start(&mut self, at: usize) {
        let device = &mut self.devices[at];
        device.book = Causal::load(&device.file, self.random.id()).expect("the file is intact");
        self.check_and_save(at);
    }

    fn edit(&mut self, at: usize) {
        let op = self
            .ops
            .new_tree(&mut self.runner)
            .expect("no filter")
            .current();
        let clock = self.random.below(20);
        let book = &mut self.devices[at].book;
        // The specification does not know the ballast, and would have no event for this.
        if matches!(op, MapOp::Clear) && self.oracle.live(book.context()).is_empty() {
            return;
        }
        self.oracle
            .perform(book.replica(), book.context(), clock, [Book::intent(&op)]);
        let done = book.update_at(Timestamp::from_bits(clock), |edit| Book::apply(edit, &op));
        let delta = done.expect("within the limits").delta;
        if !book.view().contains_key(BALLAST) {
            update(book, |book| {
                (0..60).for_each(|n| _ = book.entry(BALLAST).tags().insert(&format!("{n:40}")));
            });
        }
        self.check_and_save(at);
        // A lone delta leaves gaps in the server's context.
        if at == OLD && self.random.percent(50) && self.devices[0].book.apply(&delta).is_ok() {
            self.check_and_save(0);
        }
    }

    /// Leaves enough tombstones to trigger their collection soon, without changing what is read.
    fn churn(&mut self, at: usize) {
        let done = self.devices[at].book.update(|book| {
            for _ in 0..MAX_TOMBSTONES * 3 / 5 {
                let key = self.random.below(u64::MAX).to_string();
                book.entry(&key).tags().insert("x");
                book.remove(&key);
            }
        });
        done.expect("within the limits");
        self.check_and_save(at);
    }

    fn check_and_save(&mut self, at: usize) {
        let Device { book, promised, .. } = &self.devices[at];
        assert!(promised.is_subset(book.context()), "seed {}", self.seed);
        let expected = Book::expected(&self.oracle.live(book.context()), 0);
        let mut found = Book::read(book.view());
        if let Reading::Map(entries) = &mut found {
            entries.remove(BALLAST);
        }
        assert_eq!(found, expected, "seed {}", self.seed);

        let device = &mut self.devices[at];
        if at == OLD {
            device.file = device.book.encode();
        } else if !self.save_changes(at) {
            return self.start(at);
        }
        let device = &mut self.devices[at];
        device.promised.clone_from(device.book.context());
    }

    /// Returns `false` if the device has crashed.
    fn save_changes(&mut self, at: usize) -> bool {
        let Device { book, file, .. } = &mut self.devices[at];
        let Some(write) = book.save_changes() else {
            return true;
        };
        let stored = |file: &[u8]| {
            let loaded = Causal::<Book>::load(file, replica(1));
            kernel_state(&loaded.unwrap_or_else(|error| panic!("seed {}: {error}", self.seed)))
        };
        let is_append = matches!(write, FileWrite::Append { .. });
        self.appends += usize::from(is_append);
        if !self.has_disk_faults || self.random.percent(94) {
            perform(&write, file);
            book.mark_saved(&write);
        } else {
            if let FileWrite::Append { bytes, .. } = &write {
                let before = stored(file);
                for len in 0..bytes.len() {
                    let torn = [file, &bytes[..len]].concat();
                    assert!(stored(&torn) == before, "seed {}: {len}", self.seed);
                }
                let full_len = file.len() + bytes.len();
                file.extend(&bytes[..self.random.index(bytes.len())]);
                if self.random.percent(50) {
                    file.resize(full_len, 0);
                }
                self.torn_appends += 1;
            }
            if self.random.percent(60) {
                return false;
            }
            // The write has only failed.
            store(book, file);
        }
        assert!(stored(file) == kernel_state(book), "seed {}", self.seed);
        true
    }

    /// Syncs through the calls of 0.1.4.
    fn catch_up(&mut self, from: usize, to: usize) {
        let Ok([sender, receiver]) = self.devices.get_disjoint_mut([from, to]) else {
            return;
        };
        match sender.book.delta_since(receiver.book.context()) {
            Ok(delta) if self.random.percent(80) => {
                let delta = Delta::load(&delta.encode()).expect("it is intact");
                assert_eq!(receiver.book.apply(&delta), Ok(()), "seed {}", self.seed);
            }
            _ => assert_eq!(receiver.book.merge_encoded(&sender.book.encode()), Ok(())),
        }
        self.check_and_save(to);
    }

    fn send(&mut self, at: usize) {
        let device = &mut self.devices[at];
        for &(from, to) in &self.links {
            if from == at && device.book.needs_sync(NAMES[to]) {
                let bytes = device.book.sync_message(NAMES[to]);
                self.network.push(Packet { from, to, bytes });
            }
        }
    }

    /// Loses, damages, repeats or delivers a random packet.
    fn deliver_badly(&mut self) {
        if self.network.is_empty() {
            return;
        }
        let mut packet = self
            .network
            .swap_remove(self.random.index(self.network.len()));
        if self.random.percent(15) {
            self.network.push(packet.clone());
        }
        if self.random.percent(10) {
            let at = self.random.index(packet.bytes.len());
            packet.bytes[at] ^= 1 << self.random.below(8);
            let result = self.devices[packet.to]
                .book
                .receive(NAMES[packet.from], &packet.bytes);
            assert_eq!(result, Err(SyncError::Unreadable(LoadError::Checksum)));
        } else if self.random.percent(80) {
            let result = self.devices[packet.to]
                .book
                .receive(NAMES[packet.from], &packet.bytes);
            assert_eq!(result, Ok(()), "seed {}", self.seed);
            self.check_and_save(packet.to);
            if self.random.percent(30) {
                self.send(packet.to);
            }
        }
    }

    /// Runs the timers on the same faulty network, until all devices are silent.
    fn settle(&mut self) {
        for _ in 0..200 {
            (0..OLD).for_each(|at| self.send(at));
            if self.network.is_empty() {
                return;
            }
            (0..20).for_each(|_| self.deliver_badly());
        }
        panic!("seed {}: the devices never fell silent", self.seed);
    }
}

mod slow {
    use super::*;

    #[test]
    fn devices_match_the_specification_converge_and_fall_silent() {
        let (mut appends, mut torn_appends) = (0, 0);
        for seed in seeds(40) {
            let mut world = World::new(seed);
            (0..STEPS).for_each(|_| world.step());
            world.has_disk_faults = false;
            world.catch_up(OLD, 0);
            world.settle();
            world.catch_up(0, OLD);
            for device in &world.devices {
                assert_eq!(device.promised, world.devices[0].promised, "seed {seed}");
            }
            appends += world.appends;
            torn_appends += world.torn_appends;
        }
        println!("{appends} appends, of which {torn_appends} were torn at every byte");
        assert!(torn_appends > 0);
    }
}
