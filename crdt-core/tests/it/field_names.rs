//! The stored and displayed names of record fields.

use crdt_core::{Causal, OrMap, PnCounter, RecordView, ReplicaId, record};

type Nested<T> = OrMap<String, OrMap<String, OrMap<String, T>>>;
type Deep = Nested<Nested<Nested<PnCounter>>>;

record! {
    struct Sizes: "sizes", SizesView, SizesEdit {
        a: PnCounter,
        longer_than_an_inline_name: PnCounter,
        too_long_for_the_cache: Deep,
    }
}

#[test]
fn cached_field_names_equal_the_built_ones() {
    let mut sizes = Causal::<Sizes>::new(ReplicaId::new(1, 1));
    // The first access fills the cache, and the second reads it.
    for round in 1..=2 {
        let updated = sizes.update(|sizes| {
            sizes.a().add(1);
            sizes.longer_than_an_inline_name().add(2);
            let mut map = sizes.too_long_for_the_cache();
            let mut inner = map.entry("x");
            inner
                .entry("x")
                .entry("x")
                .entry("x")
                .entry("x")
                .entry("x")
                .entry("x")
                .entry("x")
                .entry("x")
                .add(3);
        });
        assert!(updated.is_ok());
        let view = sizes.view();
        assert_eq!(view.a().value(), round);
        assert_eq!(view.longer_than_an_inline_name().value(), 2 * round);

        let uncached: RecordView<'_> = view.0;
        assert_eq!(uncached.field::<PnCounter>("a").value(), round);
        let long = uncached.field::<PnCounter>("longer_than_an_inline_name");
        assert_eq!(long.value(), 2 * round);
        let name = "too_long_for_the_cache";
        assert_eq!(uncached.field::<Deep>(name).len(), 1);
    }
}

record! {
    struct Raw: "raw", RawView, RawEdit {
        r#type: PnCounter,
    }
}

#[test]
fn a_raw_field_name_is_stored_with_its_prefix_and_shown_without() {
    let mut raw = Causal::<Raw>::new(ReplicaId::new(1, 1));
    raw.update(|raw| raw.r#type().add(1)).unwrap();
    let view = raw.view();
    assert_eq!(view.0.field::<PnCounter>("r#type").value(), 1);
    assert_eq!(serde_json::to_string(&view).unwrap(), r#"{"type":1}"#);
    assert_eq!(format!("{view:?}"), "Raw { type: 1 }");
}
