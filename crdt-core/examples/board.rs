//! A board whose cards move between columns, while other devices edit them.
//!
//! A `List` has no move. With a `List<Card>`, moving a card removes it and inserts a copy, so a
//! concurrent rename is lost, and two moves leave two cards. Here, each card is a record in a map,
//! and names its column. The list only holds ids, and reading skips those that are left over.
//!
//! ```text
//! cargo run -p crdt-core --example board
//! ```

use std::collections::BTreeSet;
use std::error::Error;

use crdt_core::{Causal, EwFlag, List, LwwRegister, OrMap, ReplicaId, Timestamp, record};

type Result<T = ()> = std::result::Result<T, Box<dyn Error>>;

/// Each device picks random ones.
type CardId = u128;

record! {
    struct Card: "card", CardView, CardEdit {
        title: LwwRegister<String>,
        done: EwFlag,
        column: LwwRegister<String>,
        // Only `add` sets this, so a concurrent edit can't revive a part of a deleted card.
        exists: EwFlag,
    }
}

record! {
    struct Kanban: "kanban", KanbanView, KanbanEdit {
        cards: OrMap<CardId, Card>,
        // One order for the cards of all columns.
        order: List<CardId>,
    }
}

struct Row {
    id: CardId,
    title: String,
    done: bool,
}

struct Board {
    value: Causal<Kanban>,
    /// Stands in for the device's clock.
    now: Timestamp,
}

impl Board {
    fn update(&mut self, update: impl FnOnce(&mut KanbanEdit<'_>)) -> Result {
        self.value.update_at(self.now, update)?;
        Ok(())
    }

    fn add(&mut self, id: CardId, column: &str, title: &str) -> Result {
        self.update(|board| {
            board.order().push_back(&id);
            let mut cards = board.cards();
            let mut card = cards.entry(&id);
            card.title().set(title);
            card.column().set(column);
            card.exists().enable();
        })
    }

    fn rename(&mut self, id: CardId, title: &str) -> Result {
        self.update(|board| board.cards().entry(&id).title().set(title))
    }

    fn finish(&mut self, id: CardId) -> Result {
        self.update(|board| board.cards().entry(&id).done().enable())
    }

    /// Moves the card `id` so that it has `index` in `column`.
    fn move_to(&mut self, id: CardId, column: &str, index: usize) -> Result {
        let mut others = Vec::from_iter(self.column(column)?.iter().map(|row| row.id));
        let changes_column = !others.contains(&id);
        others.retain(|other| *other != id);
        self.update(|board| {
            // A reorder must not undo a concurrent move to another column.
            if changes_column {
                board.cards().entry(&id).column().set(column);
            }
            let mut order = board.order();
            order.retain(|other| *other != id);
            let next = others
                .get(index)
                .and_then(|next| order.view().iter().position(|other| other == Ok(*next)));
            order.insert(next.unwrap_or(order.view().len()), &id);
        })
    }

    fn delete(&mut self, id: CardId) -> Result {
        self.update(|board| {
            board.cards().remove(&id);
            board.order().retain(|other| *other != id);
        })
    }

    fn column(&self, column: &str) -> Result<Vec<Row>> {
        let board = self.value.view();
        let (mut seen, mut rows) = (BTreeSet::new(), Vec::new());
        for id in board.order() {
            let id = id?;
            if let Some(card) = board.cards().get(&id)
                && card.exists().is_on()
                && card.column().get()?.as_deref() == Some(column)
                // After concurrent moves, the first of the card's places counts.
                && seen.insert(id)
            {
                let title = card.title().get()?.ok_or("a card has no title")?;
                let done = card.done().is_on();
                rows.push(Row { id, title, done });
            }
        }
        Ok(rows)
    }

    /// Lists the titles in each column. Finished cards have a star.
    fn show(&self) -> Result<String> {
        let mut columns = Vec::new();
        for name in ["todo", "doing", "review"] {
            let rows = self.column(name)?.into_iter();
            let titles = rows.map(|row| row.title + if row.done { "*" } else { "" });
            columns.push(format!("[{}]", Vec::from_iter(titles).join(" ")));
        }
        Ok(columns.join(" "))
    }
}

const WASH: CardId = 1;
const COOK: CardId = 2;
const SHOP: CardId = 3;

type Edit = fn(&mut Board) -> Result;

/// Makes two edits on two devices that have not seen each other's, and shows the merged board.
fn concurrently(earlier: Edit, later: Edit) -> Result<String> {
    let mut ann = Board {
        value: Causal::new(ReplicaId::new(1, 1)),
        now: Timestamp::from_millis(1),
    };
    for (id, title) in [(WASH, "wash"), (COOK, "cook"), (SHOP, "shop")] {
        ann.add(id, "todo", title)?;
    }
    let mut bob = Board {
        value: ann.value.fork(ReplicaId::new(2, 1))?,
        now: Timestamp::from_millis(2000),
    };
    ann.now = Timestamp::from_millis(1000);
    earlier(&mut ann)?;
    later(&mut bob)?;
    let from_ann = ann.value.encode();
    ann.value.merge(&bob.value)?;
    bob.value.merge_encoded(&from_ann)?;
    assert_eq!(ann.show()?, bob.show()?);
    ann.show()
}

fn main() -> Result {
    let rename: Edit = |board| board.rename(COOK, "bake");
    let finish: Edit = |board| board.finish(COOK);
    let to_top: Edit = |board| board.move_to(COOK, "todo", 0);
    let to_bottom: Edit = |board| board.move_to(COOK, "todo", 2);
    let to_doing: Edit = |board| board.move_to(COOK, "doing", 0);
    let to_review: Edit = |board| board.move_to(COOK, "review", 0);
    let delete: Edit = |board| board.delete(COOK);

    // The order of these edits in time does not matter.
    for (what, one, other, expected) in [
        (
            "Rename and finish",
            rename,
            finish,
            "[wash bake* shop] [] []",
        ),
        ("Two reorders", to_top, to_bottom, "[cook wash shop] [] []"),
        (
            "Reorder and rename",
            to_top,
            rename,
            "[bake wash shop] [] []",
        ),
        (
            "Reorder and move",
            to_top,
            to_doing,
            "[wash shop] [cook] []",
        ),
        ("Delete and rename", delete, rename, "[wash shop] [] []"),
        ("Delete and move", delete, to_doing, "[wash shop] [] []"),
    ] {
        assert_eq!(concurrently(one, other)?, expected, "{what}");
        assert_eq!(concurrently(other, one)?, expected, "{what}");
        println!("{what}: {expected}");
    }

    let board = concurrently(to_doing, to_review)?;
    assert_eq!(board, "[wash shop] [] [cook]");
    assert_eq!(concurrently(to_review, to_doing)?, "[wash shop] [cook] []");
    println!("Two moves to different columns, of which the later wins: {board}");
    Ok(())
}

#[test]
fn concurrent_edits_keep_one_card_with_all_changes() -> Result {
    main()
}
