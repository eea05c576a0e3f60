//! The data type benchmarks, for this project and for the `crdts` crate.

use benches::others::crdts::{CrdtsCounter, CrdtsLww, CrdtsMap, CrdtsMv, CrdtsSet};
use benches::ours::Ours;
use crdt_core::{LwwRegister, MvRegister, OrMap, OrSet, PnCounter};

use crate::{Job, jobs};

type OurSet = Ours<OrSet<u64>>;
type CrdtsNumbers = CrdtsSet<u64>;

/// Each entry holds a name, the job for our type, and the job for the `crdts` type.
pub(crate) const TYPES: [(&str, Job, Job); 20] = [
    (
        "set of 1000: insert",
        || jobs::insert::<OurSet>(1_000),
        || jobs::insert::<CrdtsNumbers>(1_000),
    ),
    (
        "set of 1000: contains",
        || jobs::contains::<OurSet>(1_000),
        || jobs::contains::<CrdtsNumbers>(1_000),
    ),
    (
        "set of 1000: remove",
        || jobs::remove::<OurSet>(1_000),
        || jobs::remove::<CrdtsNumbers>(1_000),
    ),
    (
        "set of 1000: merge",
        || jobs::merge::<OurSet>(1_000),
        || jobs::merge::<CrdtsNumbers>(1_000),
    ),
    (
        "set of 1000: encode",
        || jobs::encode::<OurSet>(1_000),
        || jobs::encode::<CrdtsNumbers>(1_000),
    ),
    (
        "set of 1000: decode",
        || jobs::decode::<OurSet>(1_000),
        || jobs::decode::<CrdtsNumbers>(1_000),
    ),
    (
        "set of 100000: insert",
        || jobs::insert::<OurSet>(100_000),
        || jobs::insert::<CrdtsNumbers>(100_000),
    ),
    (
        "set of 100000: contains",
        || jobs::contains::<OurSet>(100_000),
        || jobs::contains::<CrdtsNumbers>(100_000),
    ),
    (
        "set of 100000: remove",
        || jobs::remove::<OurSet>(100_000),
        || jobs::remove::<CrdtsNumbers>(100_000),
    ),
    (
        "set of 100000: merge",
        || jobs::merge::<OurSet>(100_000),
        || jobs::merge::<CrdtsNumbers>(100_000),
    ),
    (
        "set of 100000: encode",
        || jobs::encode::<OurSet>(100_000),
        || jobs::encode::<CrdtsNumbers>(100_000),
    ),
    (
        "set of 100000: decode",
        || jobs::decode::<OurSet>(100_000),
        || jobs::decode::<CrdtsNumbers>(100_000),
    ),
    (
        "set of 1000: insert, one by one",
        jobs::update::<OurSet>,
        jobs::update::<CrdtsNumbers>,
    ),
    (
        "counter: add",
        jobs::add::<Ours<PnCounter>>,
        jobs::add::<CrdtsCounter>,
    ),
    (
        "counter: add, one by one",
        jobs::add_one::<Ours<PnCounter>>,
        jobs::add_one::<CrdtsCounter>,
    ),
    (
        "counter of 1000 replicas: merge",
        jobs::merge_counters::<Ours<PnCounter>>,
        jobs::merge_counters::<CrdtsCounter>,
    ),
    (
        "last-writer register: set",
        jobs::set_register::<Ours<LwwRegister<u64>>>,
        jobs::set_register::<CrdtsLww>,
    ),
    (
        "multi-value register: set",
        jobs::set_register::<Ours<MvRegister<u64>>>,
        jobs::set_register::<CrdtsMv>,
    ),
    (
        "map of 1000: insert",
        || jobs::insert_entries::<Ours<OrMap<String, MvRegister<u64>>>>(1_000),
        || jobs::insert_entries::<CrdtsMap>(1_000),
    ),
    (
        "map of 100000: insert",
        || jobs::insert_entries::<Ours<OrMap<String, MvRegister<u64>>>>(100_000),
        || jobs::insert_entries::<CrdtsMap>(100_000),
    ),
];
