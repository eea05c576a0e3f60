//! Key prefixes that one replica hides from its readers, without changing the replicated state.

use std::sync::Arc;

use crdt_core::Name;

/// A sorted list of prefixes, none of which starts with another. The usual, empty list is free to
/// clone and to search.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HiddenPrefixes(Option<Arc<[Name]>>);

impl HiddenPrefixes {
    /// Returns whether `key` starts with one of the prefixes.
    #[inline]
    pub fn covers(&self, key: &[u8]) -> bool {
        self.0.as_ref().is_some_and(|prefixes| {
            let end = prefixes.partition_point(|prefix| prefix.as_bytes() <= key);
            prefixes[..end].last().is_some_and(|it| key.starts_with(it))
        })
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Name> {
        self.0.as_deref().into_iter().flatten()
    }
}

impl FromIterator<Name> for HiddenPrefixes {
    fn from_iter<I: IntoIterator<Item = Name>>(prefixes: I) -> Self {
        let mut prefixes: Vec<Name> = prefixes.into_iter().collect();
        prefixes.sort_unstable();
        prefixes.dedup_by(|later, earlier| later.starts_with(earlier.as_bytes()));
        Self((!prefixes.is_empty()).then(|| prefixes.into()))
    }
}
