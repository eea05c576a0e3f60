use std::ops::Range;

use crdt_core::{Causal, ReplicaId};

use super::*;

type Sketch = Causal<RedisHyperLogLog>;

fn elements(items: Range<u32>) -> Vec<u32> {
    items
        .map(|item| element(item.to_string().as_bytes()))
        .collect()
}

fn registers(elements: impl IntoIterator<Item = u32>) -> Registers {
    let mut registers = Registers::default();
    for element in elements {
        registers.raise((element >> 8) as usize, element as u8);
    }
    registers
}

fn add(sketch: &mut Sketch, items: Range<u32>, packing: Packing) {
    let added = sketch.update(|sketch| sketch.add(elements(items), packing, true));
    added.unwrap();
}

/// Returns the registers as seen by an older version, which ignores packed chunks.
fn loose(sketch: &Sketch) -> Registers {
    registers(sketch.view().registers().iter())
}

/// The expected values come from Redis.
#[test]
fn estimates_match_redis() {
    for (items, expected) in [(0, 0), (1, 1), (5_000, 4_985), (100_000, 99_562)] {
        assert_eq!(registers(elements(1..items + 1)).count(), expected);
    }
}

#[test]
fn a_sketch_stays_loose_until_packing_is_allowed() {
    let mut sketch = Sketch::new(ReplicaId::new(1, 1));
    add(&mut sketch, 0..100, Packing::Allowed);
    add(&mut sketch, 100..500, Packing::Keep);
    add(&mut sketch, 500..900, Packing::Forbidden);
    assert_eq!(loose(&sketch), registers(elements(0..900)));

    add(&mut sketch, 900..910, Packing::Allowed);
    assert_eq!(Registers::from(sketch.view()), registers(elements(0..910)));
    sketch
        .update(|sketch| sketch.convert(Packing::Allowed))
        .unwrap();
    add(&mut sketch, 910..999, Packing::Keep);
    assert!(sketch.view().registers().is_empty());
    assert_eq!(Registers::from(sketch.view()), registers(elements(0..999)));
}

#[test]
fn a_packed_sketch_can_be_unpacked_for_older_nodes() {
    let mut sketch = Sketch::new(ReplicaId::new(1, 1));
    add(&mut sketch, 0..900, Packing::Allowed);
    sketch
        .update(|sketch| sketch.convert(Packing::Forbidden))
        .unwrap();
    add(&mut sketch, 900..999, Packing::Keep);
    assert_eq!(loose(&sketch), registers(elements(0..999)));
}

#[test]
fn concurrent_additions_in_any_form_are_all_kept() {
    let packings = [Packing::Allowed, Packing::Allowed, Packing::Forbidden];
    let mut sketches = [1, 2, 3].map(|node| Sketch::new(ReplicaId::new(node, 1)));
    let mut next = 0;
    for (round, len) in [1, 300, 2, 700, 50, 1].into_iter().enumerate() {
        for (sketch, packing) in sketches.iter_mut().zip(packings) {
            add(sketch, next..next + len, packing);
            next += len;
        }
        let [to, from] = sketches
            .get_disjoint_mut([round % 3, (round + 1) % 3])
            .unwrap();
        to.merge(from).unwrap();
    }
    let [a, b, c] = &mut sketches;
    a.merge(b).unwrap();
    a.merge(c).unwrap();
    assert_eq!(Registers::from(a.view()), registers(elements(0..next)));
}

#[test]
fn values_that_are_far_apart_survive_packing() {
    for greatest in [16, 17, 51] {
        let value = |index| if index == 5 { greatest } else { 1 };
        let all: Vec<u32> = (0..300).map(|index| index << 8 | value(index)).collect();
        let mut sketch = Sketch::new(ReplicaId::new(1, 1));
        let added = sketch.update(|sketch| sketch.add(all.clone(), Packing::Allowed, false));
        added.unwrap();
        assert_eq!(Registers::from(sketch.view()).elements(), all);
    }
}

#[test]
fn redis_strings_round_trip() {
    let cases = [
        elements(0..0),
        elements(0..500),
        elements(0..9000),
        vec![33],
    ];
    for (elements, is_sparse) in cases.into_iter().zip([1, 1, 0, 0]) {
        let (written, mut read) = (registers(elements), Registers::default());
        let string = written.to_redis_string();
        assert_eq!(string[4], is_sparse);
        assert!(read.merge_string(&string[..string.len() - 1]).is_err());
        assert!(read.merge_string(&[&string[..], &[0]].concat()).is_err());
        assert_eq!(read.merge_string(&string), Ok(()));
        assert_eq!(read, written);
    }
}
