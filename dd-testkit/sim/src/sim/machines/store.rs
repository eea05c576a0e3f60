//! A process's replica and files, driven in the same way as by the real store.

use std::time::Duration;

use bytes::Bytes;
use dd_gossip::{
    ClusterId, Config, Damage, DiskLog, Event, Member, NodeId, Replica, StartOptions, Supply, Time,
    UpdateError,
};
use dd_testkit::FaultyDisk;

use crate::sim::machines::clients::{ONLINE, Set};
use crate::sim::machines::sales::Counter;
use crate::sim::machines::world::World;

/// Delay between a change and writing it to disk.
pub(super) const WRITE_DELAY: Duration = Duration::from_secs(1);

pub(super) struct Store {
    pub(super) replica: Replica,
    log: DiskLog<FaultyDisk>,
    pub(super) write_at: Option<Time>,
    pub(super) began: Time,
    damage: Option<Damage>,
    /// Whether it accepts writes. A new node only does once it is a member.
    pub(super) is_open: bool,
    /// Whether it has made the writes with which each process starts.
    has_announced: bool,
    pub(super) tickets: Counter,
}

impl Store {
    /// Returns when the next timer fires, on the process's monotonic clock.
    pub(super) fn due(&self) -> Time {
        let dues = [self.write_at, self.tickets.due()];
        let dues = dues.into_iter().flatten();
        dues.fold(self.replica.poll_timeout(), Time::min)
    }
}

impl World {
    /// Starts the store of node `at` with [`Replica::start_with`], like `DistributedData::start`.
    pub(super) fn start_store(&mut self, at: usize) -> Result<(), String> {
        let (now, wall) = (self.now, self.wall(at));
        let setting = self.setting;
        let (nonce, seed) = (self.rng.next_u64(), self.rng.next_u64());
        let names: Vec<NodeId> = self.machines.iter().map(|m| m.name.clone()).collect();
        let machine = &mut self.machines[at];
        let (name, files) = (machine.name.clone(), machine.files.clone());
        let Some(process) = &mut machine.process else {
            return Ok(());
        };
        let (time, is_reader) = (process.time(now), process.membership.is_reader());
        let cluster = "sim"
            .parse::<ClusterId>()
            .map_err(|error| format!("{error}"))?;
        // A read replica has a separate data directory, which starts empty here.
        let files = if is_reader { FaultyDisk::new() } else { files };
        let opened = DiskLog::open(files, &cluster, &name, seed);
        let mut opened = opened.map_err(|error| format!("the disk of {name}: {error}"))?;
        let written = opened.log.forget_vote();
        written.map_err(|error| format!("the disk of {name}: {error}"))?;
        let config = Config {
            bootstrap: process.membership.state().has_bootstrapped,
            timing: setting.timing(),
            ..Config::new(
                cluster,
                name.clone(),
                name.incarnation(wall, seed as u16),
                nonce,
            )
        };
        let mut log = opened.log;
        let mut options = StartOptions::with_disk(&mut log, opened.restored);
        options.saved_members = Some(if is_reader { &[] } else { &machine.members });
        options.started_alone = std::mem::take(&mut process.started_alone);
        options.incomplete_for = machine.incomplete_for;
        options.advertises_app_feature = true;
        options.lacks_event_logs = nonce.is_multiple_of(4);
        let mut replica = Replica::start_with(config, &*process.membership, options, time);
        replica.set_backlog_limits(crate::sim::backlogs::limits(nonce));
        replica.handle_membership(time, &*process.membership);
        self.tally.early_starts += u64::from(!process.membership.state().stage.has_joined());
        for other in process.wires.keys() {
            replica.handle_connected(time, &names[*other]);
        }
        machine.has_run = true;
        process.store = Some(Store {
            replica,
            log,
            write_at: Some(time + WRITE_DELAY),
            began: now,
            damage: None,
            is_open: false,
            has_announced: false,
            tickets: Counter::new(setting.tickets.unwrap_or(Supply::Stock)),
        });
        Ok(())
    }

    /// Opens the store of node `at` to clients once it is a member, and writes its owned key.
    pub(super) fn serve_if_admitted(&mut self, at: usize) -> Result<(), String> {
        let (now, wall) = (self.now, self.wall(at));
        let Some(process) = &mut self.machines[at].process else {
            return Ok(());
        };
        let time = process.time(now);
        let is_member = |it: &&mut Store| !it.replica.is_reader() && !it.replica.is_candidate();
        let Some(store) = process.store.as_mut().filter(is_member) else {
            return Ok(());
        };
        store.is_open = true;
        if std::mem::replace(&mut store.has_announced, true) {
            return Ok(());
        }
        let replica = &mut store.replica;
        let key = [ONLINE, replica.node().as_str().as_bytes(), b"/here"].concat();
        replica
            .own(time, ONLINE)
            .and_then(|()| {
                replica.update::<Set, _, UpdateError>(time, wall, &key, |set| {
                    set.insert(&wall);
                    Ok(())
                })
            })
            .map_err(|error| error.to_string())
    }

    /// Returns the store of node `at` if it is serving clients.
    pub(super) fn open_store(&mut self, at: usize) -> Option<&mut Store> {
        let machine = &mut self.machines[at];
        let is_awake = machine.is_awake();
        let process = machine.process.as_mut().filter(|_| is_awake)?;
        let store = process.store.as_mut();
        store.filter(|store| store.is_open)
    }

    /// Runs the store's part of the driver loop. `is_due` is true if a timer has fired.
    pub(super) fn tick_store(&mut self, at: usize, is_due: bool) -> Result<(), String> {
        let (now, wall) = (self.now, self.wall(at));
        let Some(process) = &mut self.machines[at].process else {
            return Ok(());
        };
        let time = process.time(now);
        let Some(store) = &mut process.store else {
            return Ok(());
        };
        store.replica.set_wall(time, wall);
        if is_due {
            store.replica.handle_timeout(time);
        }
        if store.replica.is_caught_up() && !store.is_open && !store.replica.is_reader() {
            let node = store.replica.node();
            return Err(format!("{node} is ready before it is a member"));
        }
        process.membership.set_current(store.replica.is_current());
        while let Some(event) = store.replica.poll_event() {
            if let Event::Damaged(damage) = event {
                store.damage = Some(damage);
            }
        }
        self.sell(at, time)?;
        let process = self.machines[at].process.as_mut();
        let Some(store) = process.and_then(|process| process.store.as_mut()) else {
            return Ok(());
        };
        let has_news = store.write_at.is_none() && !store.log.has(&store.replica.disk_snapshot());
        if has_news {
            store.write_at = Some(time + WRITE_DELAY);
        }
        let is_due = store.write_at.is_some_and(|due| due <= time);
        let mends = store.damage.is_some() && store.replica.can_catch_up();
        if mends {
            self.reset(at)?;
        }
        self.transmit(at);
        if is_due {
            self.write(at)?;
        }
        Ok(())
    }

    fn transmit(&mut self, at: usize) {
        let now = self.now;
        let mut frames: Vec<(NodeId, Bytes)> = Vec::new();
        if let Some(process) = &mut self.machines[at].process {
            let time = process.time(now);
            let Some(store) = &mut process.store else {
                return;
            };
            let ready: Vec<NodeId> = store.replica.ready_peers().cloned().collect();
            for peer in ready {
                while let Some(frame) = store.replica.poll_transmit(time, &peer) {
                    frames.push((peer.clone(), frame));
                }
            }
        }
        for (peer, frame) in frames {
            if let Some(to) = self.number(&peer) {
                self.send(at, to, frame, false);
            }
        }
    }

    /// Commits the state of node `at` to disk, like the real disk writer thread.
    pub(super) fn write(&mut self, at: usize) -> Result<(), String> {
        let now = self.now;
        let machine = &mut self.machines[at];
        let Some(process) = &mut machine.process else {
            return Ok(());
        };
        let time = process.time(now);
        let Some(store) = &mut process.store else {
            return Ok(());
        };
        store.write_at = None;
        let snapshot = store.replica.disk_snapshot();
        if !store.replica.is_caught_up() && !store.log.is_contained_in(&snapshot) {
            store.write_at = Some(time + WRITE_DELAY);
            return Ok(());
        }
        let written = store.log.commit(&snapshot);
        let written = written.map_err(|error| format!("the disk of {}: {error}", machine.name))?;
        store.replica.handle_kept(time, &written);
        if let Some(members) = store.replica.members_to_save(&process.membership.members()) {
            machine.members = members.iter().map(Member::kept).collect();
            machine.incomplete_for = store.replica.incomplete_for(time).unwrap_or_default();
        }
        machine.keeps_start |= !store.replica.is_reader();
        Ok(())
    }

    /// Resets a replica that has reported damage, like the real driver.
    fn reset(&mut self, at: usize) -> Result<(), String> {
        let (now, wall, nonce) = (self.now, self.wall(at), self.rng.next_u64());
        let names: Vec<NodeId> = self.machines.iter().map(|m| m.name.clone()).collect();
        let name = &names[at];
        let Some(process) = &mut self.machines[at].process else {
            return Ok(());
        };
        let time = process.time(now);
        let Some(store) = &mut process.store else {
            return Ok(());
        };
        let damage = store.damage.take();
        let incarnation = name.incarnation(wall, nonce as u16);
        store.replica = store.replica.reset(incarnation, nonce, time);
        store.replica.set_wall(time, wall);
        store.replica.handle_membership(time, &*process.membership);
        store.is_open &= !store.replica.is_candidate();
        for other in process.wires.keys() {
            store.replica.handle_connected(time, &names[*other]);
        }
        self.log_line(format!("{name} resets its replica: {damage:?}"));
        self.tally.made_anew += 1;
        self.exempt_if_late(at);
        Ok(())
    }
}
