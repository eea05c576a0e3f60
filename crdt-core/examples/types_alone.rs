//! Using the CRDTs without a store. The application owns the values and transfers the bytes itself.
//!
//! ```text
//! cargo run -p crdt-core --example types_alone
//! ```
//!
//! Each step prints its result and asserts that it is correct.

use std::error::Error;

use crdt_core::{
    Causal, Delta, LwwRegister, MvRegister, OrMap, OrSet, PnCounter, ReplicaId, Timestamp,
};

/// Shopping baskets: customer -> product -> quantity.
type Baskets = OrMap<String, OrMap<String, PnCounter>>;

fn main() -> Result<(), Box<dyn Error>> {
    deltas_as_bytes()?;
    a_conflict_and_its_outcome()?;
    maps_in_maps()?;
    a_replica_is_never_copied()?;
    Ok(())
}

#[test]
fn it_runs() -> Result<(), Box<dyn Error>> {
    main()
}

/// Replicas exchange deltas over any transport that can carry bytes.
fn deltas_as_bytes() -> Result<(), Box<dyn Error>> {
    // Every replica needs an id that has never been used before. Here it consists of a node number
    // and an incarnation number that increases on every start.
    let mut ann = Causal::<OrSet<String>>::new(ReplicaId::new(1, 1));
    let mut bob = Causal::<OrSet<String>>::new(ReplicaId::new(2, 1));

    // An update returns the closure's result and a delta that contains only the changes.
    let done = ann.update(|cart| cart.insert("apple"))?;
    assert!(done.value, "the element was new");
    let apple: Vec<u8> = done.delta.encode();
    let pear = ann.update(|cart| cart.insert("pear"))?.delta.encode();
    println!(
        "Ann inserts an apple and a pear: {} and {} bytes",
        apple.len(),
        pear.len()
    );

    // Deltas can arrive in any order, and more than once.
    for bytes in [&pear, &apple, &pear] {
        bob.apply(&Delta::load(bytes)?)?;
    }
    println!("Bob has {:?}", bob.view());
    // Equal contexts imply equal values, so comparing the contexts is enough.
    assert_eq!(ann.context(), bob.context());

    // A replica that was offline sends its context and gets back exactly the events it is missing.
    ann.update(|cart| cart.insert("fig"))?;
    let lacks = ann.delta_since(bob.context())?;
    bob.apply(&lacks)?;
    assert!(bob.view().contains("fig"));
    Ok(())
}

/// Concurrent writes never fail. Each type defines how it resolves them.
fn a_conflict_and_its_outcome() -> Result<(), Box<dyn Error>> {
    // In an `OrSet`, an insertion survives a concurrent removal.
    let mut ann = Causal::<OrSet<String>>::new(ReplicaId::new(1, 1));
    ann.update(|cart| cart.insert("apple"))?;
    let mut bob = ann.fork(ReplicaId::new(2, 1))?;
    ann.update(|cart| cart.remove("apple"))?;
    bob.update(|cart| cart.insert("apple"))?;
    ann.merge(&bob)?;
    println!("removed here, inserted there: {:?}", ann.view());
    assert!(ann.view().contains("apple"));

    // In a last-writer-wins register, the latest write wins. Timestamps only decide between
    // concurrent writes.
    let mut ann = Causal::<LwwRegister<String>>::new(ReplicaId::new(1, 1));
    let mut bob = Causal::<LwwRegister<String>>::new(ReplicaId::new(2, 1));
    ann.update_at(Timestamp::from_millis(1_000), |r| r.set("red"))?;
    bob.update_at(Timestamp::from_millis(2_000), |r| r.set("blue"))?;
    ann.merge(&bob)?;
    println!(
        "the newest wins: {:?}, {} lost",
        ann.view(),
        ann.view().conflicts()
    );
    assert_eq!(ann.view().get()?.as_deref(), Some("blue"));

    // A multi-value register keeps both values until a write that has seen them replaces them.
    let mut ann = Causal::<MvRegister<String>>::new(ReplicaId::new(1, 1));
    let mut bob = Causal::<MvRegister<String>>::new(ReplicaId::new(2, 1));
    ann.update(|r| r.set("red"))?;
    bob.update(|r| r.set("blue"))?;
    ann.merge(&bob)?;
    println!("both are kept: {:?}", ann.view().values()?);
    assert_eq!(ann.view().values()?.len(), 2);
    ann.update(|r| r.set("purple"))?;
    assert_eq!(ann.view().values()?, ["purple"]);
    Ok(())
}

/// Types can be nested, and each level merges by its own rules.
fn maps_in_maps() -> Result<(), Box<dyn Error>> {
    let mut shop = Causal::<Baskets>::new(ReplicaId::new(1, 1));
    shop.update(|baskets| baskets.entry("ann").entry("apple").add(3))?;
    let mut kiosk = shop.fork(ReplicaId::new(2, 1))?;

    // The shop empties Ann's basket while the kiosk adds two apples to it.
    shop.update(|baskets| baskets.remove("ann"))?;
    kiosk.update(|baskets| baskets.entry("ann").entry("apple").add(2))?;
    shop.merge(&kiosk)?;
    kiosk.merge(&shop)?;

    // The removal only affects the three apples it had seen. The two added concurrently remain.
    let apples = |at: &Causal<Baskets>| Some(at.view().get("ann")?.get("apple")?.value());
    println!("three removed here, two added there: {:?}", shop.view());
    assert_eq!((apples(&shop), apples(&kiosk)), (Some(2), Some(2)));
    Ok(())
}

/// Replicas cannot be cloned, because two writers with the same id would produce conflicting
/// events. `fork` and `load` require a new id, and `resume` requires the replica's latest saved
/// state.
fn a_replica_is_never_copied() -> Result<(), Box<dyn Error>> {
    let mut counter = Causal::<PnCounter>::new(ReplicaId::new(1, 1));
    counter.update(|c| c.add(5))?;
    let bytes = counter.encode(); // write these to a file, or send them to another node

    match Causal::<PnCounter>::load(&bytes, ReplicaId::new(1, 1)) {
        Err(error) => println!("loaded under the old id: {error}"),
        Ok(_) => return Err("two replicas would write with the same id".into()),
    }
    // Restarting from a backup: use the same node number with the next incarnation.
    let mut restarted = Causal::<PnCounter>::load(&bytes, ReplicaId::new(1, 2))?;
    restarted.update(|c| c.add(1))?;
    counter.merge(&restarted)?;
    println!(
        "loaded under a new one, counted on, merged: {:?}",
        counter.view()
    );
    assert_eq!(counter.view().value(), 6);
    // Restarting from the latest saved state: keep the id, provided no other process resumes from
    // it.
    let newest = counter.encode();
    let counter = Causal::<PnCounter>::resume(&newest, ReplicaId::new(1, 1))?;
    assert_eq!(counter.view().value(), 6);
    // Loading bytes of the wrong type returns an error. It never panics.
    assert!(Causal::<OrSet<String>>::load(&bytes, ReplicaId::new(1, 3)).is_err());
    Ok(())
}
