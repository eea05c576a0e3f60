//! Values of ordinary size that name their item and can be checked for damage.

const MIN_SIZE: u64 = 100;
/// One value in this many is large. The rest are small, which keeps a run cheap.
const LARGE_EVERY: u64 = 8;
const MAX_SMALL_SIZE: u64 = 400;
const MAX_LARGE_SIZE: u64 = 4000;

/// Returns the value of `item`, which has 100 to 4000 bytes and no spaces.
pub(super) fn payload(item: u64) -> String {
    let max = match item.is_multiple_of(LARGE_EVERY) {
        true => MAX_LARGE_SIZE,
        false => MAX_SMALL_SIZE,
    };
    let size = (MIN_SIZE + item * 7919 % (max - MIN_SIZE + 1)) as usize;
    let word = format!("{item}:");
    let mut value = word.repeat(size.div_ceil(word.len()));
    value.truncate(size);
    value
}

/// Returns the item whose [`payload`] is `value`. Panics on any other value, which fails the run.
pub(super) fn item_of(value: &str) -> u64 {
    let item = value.split(':').next().and_then(|item| item.parse().ok());
    let item = item.filter(|item| payload(*item) == value);
    item.unwrap_or_else(|| panic!("a value was damaged: {value}"))
}
