//! Starts a replica from one value, which holds its settings and what its previous process left.

use std::time::Duration;

use crdt_core::{Limits, Name};
use dd_gossip_disk::{DiskLog, Restored, Storage};
use dd_gossip_keyspace::Database;
use dd_gossip_types::Time;
use dd_membership::{Member, Membership};

use crate::Replica;
use crate::config::Config;

/// What [`Replica::start_with`] needs besides the [`Config`] and the members.
///
/// Begin with [`with_disk`](Self::with_disk) or [`without_disk`](Self::without_disk), and set the
/// fields that apply. The settings among them survive a [reset](Replica::reset).
///
/// ```
/// use crdt_core::ReplicaId;
/// use dd_gossip::{Config, Replica, StartOptions, StaticMembers, Time};
///
/// let members = StaticMembers::new("a".parse()?, [("b".parse()?, "b:7400".to_owned())]);
/// let config = Config::new("shop".parse()?, "a".parse()?, ReplicaId::new(1, 1), 7);
/// let mut options = StartOptions::without_disk();
/// options.has_fixed_members = true;
/// let replica = Replica::start_with(config, &members, options, Time::ZERO);
/// assert_eq!(replica.nodes(), 2);
/// # Ok::<(), dd_gossip::NameError>(())
/// ```
#[derive(Debug)]
#[non_exhaustive]
pub struct StartOptions<'a, F> {
    log: Option<&'a mut DiskLog<F>>,
    restored: Option<Restored>,
    /// The members that the previous process saved, in their [kept](Member::kept) form. Those that
    /// had departed lose their votes, even if they have rejoined since.
    ///
    /// Unless they include this node as a member, its data may be incomplete, and it has to load
    /// from the others. Data without any saved members counts as a [copy](Self::was_copied), such
    /// as a restored backup. Leave this at `None` if the driver never saves its members.
    pub saved_members: Option<&'a [Member]>,
    /// Whether the driver knows that its files are a copy of another node's. Such a copy may lack
    /// acknowledged writes, so it starts without a vote. Also call [`DiskLog::forget_vote`], or the
    /// next process finds that vote again.
    ///
    /// If a copy starts alone, and then expires or evicts a key, its original cluster refuses it.
    /// That cluster may have extended the key meanwhile. Nothing here keeps a copy from joining
    /// that cluster in place of its original.
    pub was_copied: bool,
    /// Whether the node had joined, and was the only member, when its membership service was
    /// created. Its vote then does not count in another cluster that it meets later.
    pub started_alone: bool,
    /// Whether all nodes have the same fixed list of members, as with
    /// [`StaticMembers`](dd_membership::StaticMembers). See [`Replica::assume_fixed_members`].
    pub has_fixed_members: bool,
    /// Higher size limits for the values of peers. See [`Replica::accept_values`].
    pub accepted_limits: Option<Limits>,
    /// Whether to [tell the peers](Replica::advertise_app_feature) of the application's feature.
    pub advertises_app_feature: bool,
    /// Whether writes are only [confirmed from disk](Replica::acknowledge_from_disk). This has no
    /// effect without a disk.
    pub acknowledges_from_disk: bool,
    /// Whether to [report overwritten writes](Replica::note_replaced) to the storage.
    pub notes_replaced: bool,
    /// The wait that the previous process [reported](Replica::incomplete_for).
    #[doc(hidden)]
    pub incomplete_for: Duration,
    /// The first argument for [`Replica::announce_elections`], if the driver has elections.
    #[doc(hidden)]
    pub elects_primary: Option<bool>,
    /// Whether to [act as an old version](Replica::disable_event_logs), for tests.
    #[doc(hidden)]
    pub lacks_event_logs: bool,
    /// The arguments for [`Replica::set_eviction_with_caches`].
    #[doc(hidden)]
    pub eviction: Option<Eviction>,
}

/// The keys that a replica may evict, and the size in bytes that it keeps its data below.
#[doc(hidden)]
#[derive(Debug)]
pub struct Eviction {
    pub prefixes: Vec<Name>,
    pub caches: Vec<(Database, Name)>,
    pub limit: u64,
}

impl StartOptions<'_, Box<dyn Storage>> {
    /// Returns the default options for a node that has no disk.
    pub fn without_disk() -> Self {
        Self::new(None, None)
    }
}

impl<'a, F> StartOptions<'a, F> {
    /// Returns the default options for a node that has [opened](DiskLog::open) `log`, and has
    /// found `restored` in it. The replica is [attached](Replica::attach_log) to the log.
    pub fn with_disk(log: &'a mut DiskLog<F>, restored: Option<Restored>) -> Self {
        Self::new(Some(log), restored)
    }

    fn new(log: Option<&'a mut DiskLog<F>>, restored: Option<Restored>) -> Self {
        Self {
            log,
            restored,
            saved_members: None,
            was_copied: false,
            started_alone: false,
            has_fixed_members: false,
            accepted_limits: None,
            advertises_app_feature: false,
            acknowledges_from_disk: false,
            notes_replaced: false,
            incomplete_for: Duration::ZERO,
            elects_primary: None,
            lacks_event_logs: false,
            eviction: None,
        }
    }

    /// Returns true if a node that starts alone has the data of another cluster: its files were
    /// copied, or restored, which leaves no saved members, or its fixed list has lost the others.
    fn is_copy(&self) -> bool {
        let lacks_members =
            |saved: &[Member]| saved.is_empty() || self.has_fixed_members && saved.len() > 1;
        self.was_copied || self.saved_members.is_some_and(lacks_members)
    }
}

/// # Starting a node
impl Replica {
    /// Creates the replica of a starting node. Call [`handle_membership`](Self::handle_membership)
    /// next.
    ///
    /// `membership` replaces the peers in `config`, and determines whether this is a member, a node
    /// that has yet to join, or a read replica.
    pub fn start_with<F: Storage>(
        config: Config,
        membership: &dyn Membership,
        mut options: StartOptions<'_, F>,
        now: Time,
    ) -> Self {
        let is_own = |member: &Member| member.node == config.node && member.state.is_member();
        let is_complete = options.saved_members.map(|saved| saved.iter().any(is_own));
        if options.was_copied || is_complete == Some(false) {
            options.restored = options.restored.take().map(Restored::without_vote);
        }
        let has_data = options.restored.is_some();
        let mut replica = Self::start(config, membership, options.restored.take(), now);
        if has_data && let Some(is_complete) = is_complete {
            replica.core.startup.set_disk_complete(is_complete);
        }
        // The log only appends to its file if the replica still has exactly that state, so this
        // precedes anything that may add a mark.
        if let Some(log) = &mut options.log {
            if options.acknowledges_from_disk {
                replica.acknowledge_from_disk();
            }
            replica.attach_log(now, log);
        }
        replica.recall_previous_process(&options, has_data);
        replica.apply_settings(&options);
        replica
    }

    fn recall_previous_process<F>(&mut self, options: &StartOptions<'_, F>, has_data: bool) {
        self.recall_departures(options.saved_members.unwrap_or_default());
        if options.started_alone {
            self.assume_only_voter();
        }
        if options.is_copy() {
            // A copy may be about to form another cluster, so it waits the full time for members.
            if has_data && self.is_alone() {
                self.mark_as_copy();
            }
            return;
        }
        self.recall_incomplete_for(options.incomplete_for);
        if has_data && let Some(saved) = options.saved_members {
            self.recall_cluster(saved);
        }
    }

    fn apply_settings<F>(&mut self, options: &StartOptions<'_, F>) {
        let settings = &mut self.core.settings;
        settings.advertises_app_feature = options.advertises_app_feature;
        settings.elects_primary = options.elects_primary;
        settings.lacks_logs = options.lacks_event_logs;
        if let Some(limits) = options.accepted_limits {
            self.accept_values(limits);
        }
        if options.has_fixed_members {
            self.assume_fixed_members();
        }
        if options.notes_replaced {
            self.note_replaced();
        }
        if let Some(it) = &options.eviction {
            self.set_eviction_with_caches(&it.prefixes, &it.caches, it.limit);
        }
    }
}
