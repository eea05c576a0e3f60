//! A board whose cards move between columns, while other devices edit them.
//!
//! All cards are in one `MovableList`, and each names its column. A card keeps its changes when it
//! moves, two moves leave one card, and a deleted card stays deleted.
//!
//! ```text
//! cargo run -p crdt-core --example board
//! ```

use std::error::Error;

use crdt_core::{
    Causal, EwFlag, ItemId, LwwRegister, MovableList, MovableListEdit, Plain, ReplicaId, Timestamp,
    record,
};

type Result<T = ()> = std::result::Result<T, Box<dyn Error>>;

#[derive(Clone)]
struct Card {
    title: String,
    column: String,
    done: bool,
}

record! {
    struct CardRecord: "card", CardView, CardEdit for Card {
        title: LwwRegister<String>,
        column: LwwRegister<String>,
        done: EwFlag,
    }
}

struct Board {
    cards: Causal<MovableList<CardRecord>>,
    /// Stands in for the device's clock.
    now: Timestamp,
}

impl Board {
    fn update<R>(
        &mut self,
        edit: impl FnOnce(&mut MovableListEdit<'_, CardRecord>) -> R,
    ) -> Result<R> {
        Ok(self.cards.update_at(self.now, edit)?.value)
    }

    fn add(&mut self, card: &Card) -> Result<ItemId> {
        self.update(|cards| {
            let (id, mut new) = cards.push_back();
            CardRecord::write(&mut new, None, card);
            id
        })
    }

    /// Applies `change` to the card `id`, and writes the fields that it has changed.
    fn edit(&mut self, id: ItemId, change: impl FnOnce(&mut Card)) -> Result {
        let before = CardRecord::read(self.cards.view().get(id).ok_or("the card was deleted")?)?;
        let mut after = before.clone();
        change(&mut after);
        self.update(|cards| {
            if let Some(mut card) = cards.get(id) {
                CardRecord::write(&mut card, Some(&before), &after);
            }
        })
    }

    /// Moves the card `id` so that it has `index` in `column`.
    fn move_to(&mut self, id: ItemId, column: &str, index: usize) -> Result {
        // The list has the cards of all columns, so find the one that is to follow.
        let others = self.cards()?.into_iter().filter(|(other, _)| *other != id);
        let mut in_column = others
            .enumerate()
            .filter(|(_, (_, it))| it.column == column);
        let index = in_column.nth(index).map_or(usize::MAX, |(index, _)| index);
        self.update(|cards| cards.move_to(id, index))?;
        // A reorder writes no column, so it does not undo a concurrent move to another one.
        self.edit(id, |card| card.column = column.to_owned())
    }

    fn cards(&self) -> Result<Vec<(ItemId, Card)>> {
        let read = |(id, card)| Ok((id, CardRecord::read(card)?));
        self.cards.view().iter().map(read).collect()
    }

    /// Lists the titles in each column. Finished cards have a star.
    fn show(&self) -> Result<String> {
        let (cards, mut columns) = (self.cards()?, Vec::new());
        for name in ["todo", "doing", "review"] {
            let cards = cards.iter().filter(|(_, card)| card.column == name);
            let titles = cards.map(|(_, it)| it.title.clone() + if it.done { "*" } else { "" });
            columns.push(format!("[{}]", Vec::from_iter(titles).join(" ")));
        }
        Ok(columns.join(" "))
    }
}

/// Changes one card.
type Edit = fn(&mut Board, ItemId) -> Result;

/// Makes two edits on two devices that have not seen each other's, and shows the merged board.
fn concurrently(earlier: Edit, later: Edit) -> Result<String> {
    let mut ann = Board {
        cards: Causal::new(ReplicaId::new(1, 1)),
        now: Timestamp::from_millis(1),
    };
    let todo = |title: &str| Card {
        title: title.to_owned(),
        column: "todo".to_owned(),
        done: false,
    };
    ann.add(&todo("wash"))?;
    let cook = ann.add(&todo("cook"))?;
    ann.add(&todo("shop"))?;
    let mut bob = Board {
        cards: ann.cards.fork(ReplicaId::new(2, 1))?,
        now: Timestamp::from_millis(2000),
    };
    ann.now = Timestamp::from_millis(1000);
    earlier(&mut ann, cook)?;
    later(&mut bob, cook)?;
    let from_ann = ann.cards.state();
    ann.cards.merge(&bob.cards)?;
    bob.cards.merge_state(&from_ann)?;
    assert_eq!(ann.show()?, bob.show()?);
    ann.show()
}

fn main() -> Result {
    let rename: Edit = |board, id| board.edit(id, |card| card.title = "bake".to_owned());
    let finish: Edit = |board, id| board.edit(id, |card| card.done = true);
    let to_top: Edit = |board, id| board.move_to(id, "todo", 0);
    let to_bottom: Edit = |board, id| board.move_to(id, "todo", 2);
    let to_doing: Edit = |board, id| board.move_to(id, "doing", 0);
    let to_review: Edit = |board, id| board.move_to(id, "review", 0);
    let delete: Edit = |board, id| board.update(|cards| _ = cards.remove(id));

    // The order of these edits in time does not matter.
    for (what, one, other, expected) in [
        (
            "Rename and finish",
            rename,
            finish,
            "[wash bake* shop] [] []",
        ),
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

    let board = concurrently(to_top, to_bottom)?;
    assert_eq!(board, "[wash shop cook] [] []");
    assert_eq!(concurrently(to_bottom, to_top)?, "[cook wash shop] [] []");
    println!("Two reorders, of which the later wins: {board}");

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
