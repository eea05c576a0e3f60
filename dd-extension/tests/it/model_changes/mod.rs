//! The table and the recipes of `docs/payloads.md` and `docs/stored-data.md`.

mod binary;
mod json;
mod keys;
mod payload;
mod prefix;
mod records;
mod rollout;

use dd_extension::{Error, Store};

use crate::node::Node;

const GUIDE: &str = include_str!("../../../docs/payloads.md");
const RECIPES: &str = include_str!("../../../docs/stored-data.md");

type Call<R> = fn(&Store, u32) -> Result<R, Error>;

/// One release of an application, which stores a number for each ID in some way.
#[derive(Clone, Copy)]
struct Release {
    /// Takes the ID and the number. Numbers only grow.
    write: fn(&Store, u32, u32) -> Result<(), Error>,
    read: Call<Option<u32>>,
    delete: Call<()>,
    /// Stores something that not all releases know, such as a new field. `write` must keep it.
    add_extra: Option<Call<()>>,
    has_extra: Option<Call<bool>>,
}

impl Release {
    /// Returns a release that can read the extra data, but does not write it yet.
    fn only_reading_extras(self) -> Self {
        Self {
            add_extra: None,
            ..self
        }
    }
}

struct Row {
    /// The text in the first column.
    change: &'static str,
    /// The release that just makes the change, unless that is safe.
    careless: Option<Release>,
    /// The old release, and then those of the safe steps.
    steps: Vec<Release>,
}

fn rows() -> impl Iterator<Item = Row> {
    [
        json::rows,
        binary::rows,
        records::rows,
        keys::rows,
        prefix::rows,
    ]
    .into_iter()
    .flat_map(|rows| rows())
}

fn number(text: &str) -> u32 {
    text.parse().unwrap()
}

/// Returns what `reader` makes of a value of `writer`, in the words of the table.
async fn reading(writer: Release, reader: Release) -> &'static str {
    let node = Node::alone().await;
    (writer.write)(&node.store, 0, 1999).unwrap();
    if let Some(add_extra) = writer.add_extra {
        add_extra(&node.store, 0).unwrap();
    }
    match (reader.read)(&node.store, 0) {
        Ok(Some(1999)) => "The value",
        Ok(Some(_)) => "A wrong value",
        Ok(None) => "Nothing",
        Err(_) => "An error",
    }
}

#[tokio::test(start_paused = true)]
async fn the_table_says_what_each_release_reads() {
    let table = GUIDE.lines().skip_while(|line| !line.starts_with("| ---"));
    let table = Vec::from_iter(table.skip(1).take_while(|line| line.starts_with('|')));
    assert_eq!(table.len(), rows().count());
    for (line, row) in table.into_iter().zip(rows()) {
        let cells: Vec<_> = line.split('|').map(str::trim).collect();
        let (old, new) = (row.steps[0], row.careless.unwrap_or(row.steps[1]));
        assert_eq!(cells[1], row.change);
        for (cell, writer, reader) in [(cells[2], new, old), (cells[3], old, new)] {
            let read = reading(writer, reader).await;
            assert!(cell.starts_with(read), "{}: {read}, not {cell}", row.change);
        }
    }
}

#[test]
fn the_guide_prints_the_recipes_that_are_tested() {
    for (function, tested) in [
        ("fn rename(", include_str!("json.rs")),
        ("fn load_user(", include_str!("binary.rs")),
        ("fn quantities(", include_str!("keys.rs")),
        ("fn backfill(", include_str!("prefix.rs")),
    ] {
        let guide = [GUIDE, RECIPES].concat().replace('\r', "");
        let block = guide.split("```").find(|block| block.contains(function));
        let (_imports, recipe) = block.expect(function).split_once("\n\n").unwrap();
        assert!(tested.replace('\r', "").contains(recipe), "{function}");
    }
}

mod slow {
    use super::{rollout, rows};

    #[tokio::test(start_paused = true)]
    async fn the_steps_of_each_row_lose_nothing_and_are_all_needed() {
        for row in rows() {
            if let Err(error) = rollout::run(&row.steps).await {
                panic!("{}: {error}", row.change);
            }
            for shortcut in row.careless.iter().chain(row.steps.get(2)) {
                let outcome = rollout::run(&[row.steps[0], *shortcut]).await;
                assert!(outcome.is_err(), "{}: a shortcut is safe", row.change);
            }
        }
    }
}
