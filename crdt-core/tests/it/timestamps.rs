//! Which of two concurrent writes wins, with missing and wrong clocks.

#![expect(clippy::unwrap_used, reason = "helpers of tests")]

use crdt_core::{
    Causal, CountedRegister, Crdt, EditError, List, LwwMap, LwwRegister, MvRegister, Timestamp,
    TryEditError,
};

use crate::support::{empty, merged, replica};

const NOW: u64 = 1_800_000_000_000;
const DAY: u64 = 24 * 3_600_000;

fn set(register: &mut Causal<LwwRegister<u8>>, millis: u64, value: u8) {
    let at = Timestamp::from_millis(millis);
    register.update_at(at, |it| it.set(&value)).unwrap();
}

#[test]
fn a_write_that_can_conflict_needs_the_time() {
    fn refuses<T: Crdt>(edit: impl Fn(&mut T::Edit<'_>)) {
        let mut value = empty::<T>(1);
        assert_eq!(value.update(&edit).err(), Some(EditError::NoTime));
        let tried = value.try_update(|it| {
            edit(it);
            Ok::<_, ()>(())
        });
        assert_eq!(tried.err(), Some(TryEditError::Edit(EditError::NoTime)));
        assert!(value.context().is_empty());
    }
    refuses::<LwwRegister<u8>>(|it| it.set(&1));
    refuses::<LwwMap<u8, u8>>(|it| it.insert(&1, &1));
    refuses::<CountedRegister<u8>>(|it| it.set(&1));
    refuses::<CountedRegister<Vec<u8>>>(|it| it.set_parts(&[b"a"]));
    // This fails on its first run, although the list is still empty.
    refuses::<List<u8>>(|it| _ = it.set(0, &1));
    assert!(EditError::NoTime.to_string().contains("`update_at`"));
}

#[test]
fn other_writes_need_none() {
    fn accepts<T: Crdt>(edit: impl FnOnce(&mut T::Edit<'_>)) {
        assert_eq!(empty::<T>(1).update(edit).err(), None);
    }
    accepts::<List<u8>>(|it| _ = (it.push_back(&1), it.push_front(&2), it.insert(1, &3)));
    accepts::<List<u8>>(|it| it.fill(7, &[1, 2]));
    accepts::<MvRegister<u8>>(|it| it.set(&1));
    accepts::<CountedRegister<u8>>(|it| it.add(1));
    accepts::<LwwMap<u8, u8>>(|it| _ = it.remove(&1));
}

#[test]
fn one_write_from_the_far_future_does_not_decide_later_conflicts() {
    for (earlier, later) in [(1, 2), (2, 1)] {
        let mut a = empty(earlier);
        set(&mut a, NOW + 4000 * DAY, 0);
        set(&mut a, NOW, 1);
        let mut b = a.fork(replica(later)).unwrap();
        set(&mut a, NOW + DAY, 2);
        set(&mut b, NOW + 30 * DAY, 3);
        assert_eq!(merged(&a, &b).view().get(), Ok(Some(3)));
    }
}

#[test]
fn a_write_exceeds_a_timestamp_that_is_up_to_a_day_ahead() {
    for (lead, expected) in [(DAY, NOW + DAY), (DAY + 1, NOW)] {
        let mut register = empty(1);
        set(&mut register, NOW + lead, 0);
        set(&mut register, NOW, 1);
        assert_eq!(register.view().get(), Ok(Some(1)));
        assert_eq!(register.view().timestamp().unwrap().millis(), expected);
    }
}

#[test]
fn the_timestamps_of_a_counted_register_always_rise() {
    let mut register = empty::<CountedRegister<u8>>(1);
    let future = Timestamp::from_millis(NOW + 4000 * DAY);
    for at in [future, Timestamp::from_millis(NOW)] {
        register.update_at(at, |it| it.set(&1)).unwrap();
    }
    assert_eq!(register.view().register().timestamp(), Some(future.next()));
}
