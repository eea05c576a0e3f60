//! Devices and nodes under random faults, checked against a model.
//!
//! Each addition is unique: a tag in a set, or a power of two in a counter. A removal notes the
//! additions that it saw in the view. The final value must be all additions less those removed, among
//! the edits that have survived. An edit must survive if a device still had it, or if a majority had
//! confirmed it. A viewer's own edits must reach no other replica.
//!
//! `DOCUMENT_SEEDS=100..200` runs other seeds.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use crdt_core::{Context, OrMultiMap, PnCounterMap, record};
use dd_store::Consistency;
use dd_test_host::SimHost;
use dd_testkit::Rng;
use tokio::time::sleep;

use super::*;

record! {
    struct Board: "board", BoardView, BoardEdit {
        tags: OrMultiMap<u8, u32>,
        counts: PnCounterMap<u8>,
    }
}

const NODES: [&str; 3] = ["a", "b", "c"];
/// The node whose cache is so small that it often has to load the document.
const SMALL_CACHE: usize = 2;
/// The last device is mostly offline.
const DEVICES: usize = 4;
/// Only the last viewer makes edits.
const VIEWERS: usize = 2;
const STEPS: usize = 550;
const KEYS: usize = 12;
/// The number of increments for which a counter has bits.
const BITS: u32 = 62;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Addition {
    Tag(u8, u32),
    Bit(u8, u32),
}

fn additions(board: BoardView<'_>) -> BTreeSet<Addition> {
    let mut all = BTreeSet::new();
    for (key, tags) in board.tags().iter() {
        all.extend(tags.iter().map(|tag| Addition::Tag(key, tag)));
    }
    for (key, counter) in board.counts().iter() {
        assert!((0..1 << BITS).contains(&counter.value()));
        let bits = (0..BITS).filter(|bit| counter.value() >> bit & 1 == 1);
        all.extend(bits.map(|bit| Addition::Bit(key, bit)));
    }
    all
}

#[derive(Default)]
struct Edit {
    events: Context,
    adds: Option<Addition>,
    removes: Vec<Addition>,
}

/// Chooses the edits.
struct Editor {
    rng: Rng,
    tags: u32,
    bits: [u32; KEYS],
}

impl Editor {
    fn update(&mut self, board: &mut Causal<Board>) -> Edit {
        let before = board.context().clone();
        let edit = board.update(|it| self.edit(it)).unwrap().value;
        let events = board.context().difference(&before);
        Edit { events, ..edit }
    }

    fn edit(&mut self, board: &mut BoardEdit<'_>) -> Edit {
        let (key, mut edit) = (self.rng.below(KEYS) as u8, Edit::default());
        let before = additions(board.view());
        let bit = &mut self.bits[usize::from(key)];
        match self.rng.below(10) {
            0 => _ = board.tags().remove(&key),
            1 => _ = board.counts().remove(&key),
            2..5 if *bit < BITS => {
                board.counts().entry(&key).add(1 << *bit);
                edit.adds = Some(Addition::Bit(key, *bit));
                *bit += 1;
            }
            _ => {
                self.tags += 1;
                board.tags().entry(&key).insert(&self.tags);
                edit.adds = Some(Addition::Tag(key, self.tags));
            }
        }
        let after = additions(board.view());
        edit.removes = before.difference(&after).copied().collect();
        edit
    }
}

struct Device {
    board: Causal<Board>,
    backup: Vec<u8>,
}

struct Life {
    rng: Rng,
    editor: Editor,
    cluster: Cluster,
    has_disks: bool,
    /// Whether an operator deletes the key now and then, which can lose confirmed edits.
    loses_keys: bool,
    nodes: Vec<Documents<Board>>,
    devices: Vec<Device>,
    viewers: Vec<Causal<Board>>,
    edits: Vec<Edit>,
    /// The events that a majority has confirmed.
    confirmed: Context,
    /// How often each kind of event has happened.
    counts: BTreeMap<&'static str, usize>,
}

/// Returns the document's context as devices see it, with the mark that an export lacks.
fn context_of(node: &Documents<Board>) -> Context {
    let saved = Causal::<Board>::load(&node.save(NAME).unwrap(), ReplicaId::new(0, 1));
    let mut context = saved.unwrap().context().clone();
    if !context.is_empty() {
        let mark = ReplicaId::new(u64::from_be_bytes(*b"doc-mark"), 0x3280_58a9_4f8a_8f52);
        context.insert_range(mark, 1, 1);
    }
    context
}

impl Life {
    fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    fn new_id(&mut self) -> ReplicaId {
        ReplicaId::new(self.rng.next_u64(), 1)
    }

    fn open(&self, at: usize) -> Documents<Board> {
        let cache_size = if at == SMALL_CACHE {
            30_000
        } else {
            CACHE_SIZE
        };
        Documents::new(&self.cluster.store(NODES[at]), PREFIX, cache_size)
    }

    async fn step(&mut self) {
        let (node, device) = (self.rng.below(NODES.len()), self.rng.below(DEVICES));
        let store = self.cluster.store(NODES[node]);
        match self.rng.below(220) {
            0..60 => self
                .edits
                .push(self.editor.update(&mut self.devices[device].board)),
            60..75 => {
                let before = context_of(&self.nodes[node]);
                let edit = self.nodes[node].update(NAME, |it| self.editor.edit(it));
                let events = context_of(&self.nodes[node]).difference(&before);
                let edit = edit.unwrap();
                self.edits.push(Edit { events, ..edit });
            }
            75..78 => {
                let seen = context_of(&self.nodes[node]);
                let outcome = store.confirmed_seen(Consistency::majority()).await;
                if outcome.is_ok() && !self.loses_keys {
                    self.confirmed.union(&seen);
                    self.count("confirmations");
                }
            }
            78..81 => self.cluster.isolate(NODES[node]),
            81..83 => self.cluster.heal(),
            83..85 => self.crash(node).await,
            85..89 => self.devices[device].backup = self.devices[device].board.save(),
            89..94 => {
                let (id, is_restored) = (self.new_id(), self.rng.chance(50));
                let Device { board, backup } = &mut self.devices[device];
                let saved = if is_restored { backup } else { &board.save() };
                *board = Causal::load(saved, id).unwrap();
                self.count(if is_restored { "restores" } else { "restarts" });
            }
            94 if !self.loses_keys => self.forget(device).await,
            95 if self.loses_keys => {
                store.delete(&raw::key()).unwrap();
                self.count("lost keys");
            }
            96..120 => sleep(Duration::from_millis(self.rng.below(400) as u64)).await,
            120..135 => self.view(device % VIEWERS, node),
            135 => self
                .edits
                .push(self.editor.update(&mut self.viewers[VIEWERS - 1])),
            136..139 => {
                let before = self.nodes[node].get(NAME).unwrap();
                self.nodes[node].compact(NAME).unwrap();
                assert!(self.nodes[node].get(NAME).unwrap().view() == before.view());
                self.count("calls of compact");
            }
            _ if device == DEVICES - 1 && self.rng.chance(80) => {}
            _ => self.request(device, node),
        }
        if raw::names(&self.cluster.store(NODES[node]), raw::WHOLE).len() > 1 {
            self.count("concurrent compactions");
        }
    }

    fn request(&mut self, device: usize, node: usize) {
        let (store, has_small_cache) = (self.cluster.store(NODES[node]), node == SMALL_CACHE);
        let board = &mut self.devices[device].board;
        // The document takes a few kilobytes, so a limit applies to about every tenth request.
        let node = &self.nodes[node]
            .clone()
            .with_max_size(self.rng.below(30_000));
        let (name, message) = (device.to_string(), board.sync_message("server"));
        let before = raw::all(&store);
        let response = match node.sync(NAME, &name, &message).wait() {
            Err(DocumentError::TooLarge { .. }) => {
                let mut response = node.sync_read_only(NAME, &name, &message).wait().unwrap();
                // An eviction between the two calls makes the node ask for the device's context.
                if !response.has_ignored_edits && has_small_cache {
                    board.receive("server", &response.message).unwrap();
                    assert!(board.needs_sync("server"));
                    let message = board.sync_message("server");
                    response = node.sync_read_only(NAME, &name, &message).wait().unwrap();
                }
                assert!(response.has_ignored_edits && raw::all(&store) == before);
                *self.counts.entry("refusals").or_default() += 1;
                response.message
            }
            response => response.unwrap(),
        };
        if self.rng.chance(15) {
            return self.count("lost replies");
        }
        board.receive("server", &response).unwrap();
        if !board.needs_sync("server") {
            assert_eq!(*board.context(), context_of(node));
            assert_eq!(
                additions(board.view()),
                additions(node.get(NAME).unwrap().view())
            );
        }
    }

    /// Lets `viewer` poll `node`, which must give it all that it has, and store nothing.
    fn view(&mut self, viewer: usize, node: usize) {
        let (store, node) = (self.cluster.store(NODES[node]), &self.nodes[node]);
        let (name, board) = (format!("viewer {viewer}"), &mut self.viewers[viewer]);
        let before = raw::all(&store);
        let has_ignored_edits = (0..MAX_REQUESTS).find_map(|_| {
            let response = node
                .sync_read_only(NAME, &name, &board.sync_message("server"))
                .wait();
            let response = response.unwrap();
            board.receive("server", &response.message).unwrap();
            let is_ignored = response.has_ignored_edits;
            (is_ignored || !board.needs_sync("server")).then_some(is_ignored)
        });
        assert!(context_of(node).is_subset(board.context()) && raw::all(&store) == before);
        self.count(match has_ignored_edits.expect("the poll ends") {
            true => "polls with ignored edits",
            false => "polls of viewers",
        });
    }

    async fn crash(&mut self, node: usize) {
        self.cluster.crash(NODES[node]);
        self.cluster.heal();
        self.cluster.restart(NODES[node]).await;
        // A second crash before this could lose a confirmed edit.
        self.cluster.converged().await;
        self.nodes[node] = self.open(node);
        self.count(match self.has_disks {
            true => "crashes with a disk",
            false => "crashes without a disk",
        });
    }

    /// Calls `forget` as its documentation requires: with all contexts, and no older backup.
    async fn forget(&mut self, device: usize) {
        self.settle().await;
        let mut contexts = vec![context_of(&self.nodes[0])];
        for device in &mut self.devices {
            contexts.push(device.board.context().clone());
            device.backup = device.board.save();
        }
        contexts.extend(self.viewers.iter().map(|it| it.context().clone()));
        if self.devices[device].board.forget(&contexts) > 0 {
            self.count("forgets");
        }
    }

    async fn settle(&mut self) {
        self.cluster.heal();
        self.cluster.converged().await;
    }

    async fn check_values(&mut self) {
        let mut promised = self.confirmed.clone();
        for device in &self.devices {
            promised.union(device.board.context());
        }
        for _ in 0..2 {
            for device in 0..DEVICES {
                self.settle().await;
                let node = &self.nodes[self.rng.below(NODES.len())];
                sync(&mut self.devices[device].board, node).unwrap();
            }
        }
        self.settle().await;
        let survived = context_of(&self.nodes[0]);
        assert!(promised.is_subset(&survived), "an edit was lost");
        for viewer in 0..VIEWERS {
            self.view(viewer, viewer);
            let board = &self.viewers[viewer];
            assert!(survived.get(board.replica()).is_none());
            assert_eq!(additions(board.view()), self.expected(board.context()));
        }
        let expected = self.expected(&survived);
        for device in &self.devices {
            assert_eq!(additions(device.board.view()), expected);
        }
        for node in self.nodes.iter().chain([&self.open(0)]) {
            assert_eq!(additions(node.get(NAME).unwrap().view()), expected);
            assert!(self.loses_keys || node.unmerged(NAME) == Ok(Default::default()));
        }
    }

    /// Returns the value of a replica with `context`.
    fn expected(&self, context: &Context) -> BTreeSet<Addition> {
        let edits = || (self.edits.iter()).filter(|edit| edit.events.is_subset(context));
        let mut expected = BTreeSet::from_iter(edits().filter_map(|edit| edit.adds));
        for removed in edits().flat_map(|edit| &edit.removes) {
            expected.remove(removed);
        }
        expected
    }

    /// Deletes the document while devices keep writing through a node that is cut off.
    async fn check_delete(&mut self) {
        let (apart, deleting) = (self.rng.below(NODES.len()), self.rng.below(NODES.len()));
        self.cluster.isolate(NODES[apart]);
        self.nodes[deleting].delete(NAME).unwrap();
        let mut has_refused = [false; NODES.len()];
        for step in 0..120 {
            let node = self.rng.below(NODES.len());
            let board = &mut self.devices[self.rng.below(DEVICES)].board;
            board.update(|it| self.editor.edit(it)).unwrap();
            match request(board, &self.nodes[node]) {
                Ok(_) if has_refused[node] => panic!("the document came back"),
                Ok(_) => self.count("requests concurrent with a delete"),
                Err(DocumentError::Deleted) => has_refused[node] = true,
                Err(error) => panic!("{error}"),
            }
            if step == 100 {
                self.settle().await;
                self.crash(node).await;
            }
        }
        self.settle().await;
        for (node, name) in self.nodes.iter().zip(NODES) {
            assert_eq!(node.get(NAME).err(), Some(DocumentError::Deleted));
            assert_eq!(raw::len(&self.cluster.store(name)), 1);
        }
    }
}

/// Returns how often each kind of event happened. The host makes a seed replay identically.
#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn run(seed: u64) -> BTreeMap<&'static str, usize> {
    println!("seed {seed}");
    SimHost::new(seed).run(live(seed)).await
}

async fn live(seed: u64) -> BTreeMap<&'static str, usize> {
    let folder = tempfile::tempdir().unwrap();
    let has_disks = seed.is_multiple_of(2);
    let builder = TestCluster::realistic(StoreConfig::default()).latency(Duration::from_millis(10));
    let builder = match has_disks {
        true => builder.data(&folder),
        false => builder,
    };
    let mut life = Life {
        rng: Rng::new(seed),
        editor: Editor {
            rng: Rng::new(!seed),
            tags: 0,
            bits: [0; KEYS],
        },
        cluster: builder.start().await,
        has_disks,
        loses_keys: seed % 3 == 2,
        nodes: Vec::new(),
        devices: Vec::new(),
        viewers: Vec::new(),
        edits: Vec::new(),
        confirmed: Context::new(),
        counts: BTreeMap::new(),
    };
    life.settle().await;
    life.nodes = (0..NODES.len()).map(|at| life.open(at)).collect();
    for _ in 0..DEVICES {
        let board = Causal::new(life.new_id());
        let backup = board.save();
        life.devices.push(Device { board, backup });
    }
    life.viewers = (0..VIEWERS).map(|_| Causal::new(life.new_id())).collect();
    for _ in 0..STEPS {
        life.step().await;
    }
    life.check_values().await;
    life.check_delete().await;
    life.counts.insert("edits", life.edits.len());
    life.counts
}

fn seeds() -> Range<u64> {
    let Ok(seeds) = std::env::var("DOCUMENT_SEEDS") else {
        return 0..6;
    };
    let (first, end) = seeds.split_once("..").unwrap();
    first.parse().unwrap()..end.parse().unwrap()
}

mod slow {
    use super::*;

    #[test]
    fn devices_and_nodes_match_the_model() {
        let mut counts = BTreeMap::<_, usize>::new();
        for (what, count) in seeds().flat_map(run) {
            *counts.entry(what).or_default() += count;
        }
        println!("{counts:#?}");
        assert_eq!(counts.len(), 15, "a kind of fault never happened");
    }
}
