//! A sorted map that is cheap to clone: cloning a million entries increments about a thousand reference counts.
//!
//! The entries are stored in shared chunks. A chunk is copied when it changes while a clone still uses it.

use std::collections::{BTreeMap, btree_map};
use std::fmt;
use std::ops::Bound;
use std::sync::Arc;

/// Most entries in a chunk. Smaller chunks make cloning slower; larger ones make the first change after cloning slower.
const CHUNK_ENTRIES_MAX: usize = 1_024;

type Chunk<K, V> = Arc<BTreeMap<K, V>>;

/// Iterates over the values in the order of their keys.
pub type Values<'a, K, V> = std::iter::FlatMap<
    std::slice::Iter<'a, Chunk<K, V>>,
    btree_map::Values<'a, K, V>,
    fn(&'a Chunk<K, V>) -> btree_map::Values<'a, K, V>,
>;

/// A sorted map whose clones share their entries.
#[derive(Clone)]
pub struct SharedMap<K, V> {
    /// Sorted chunks, none of which is empty.
    chunks: Vec<Chunk<K, V>>,
    length: usize,
}

impl<K: Ord + Clone, V: Clone> SharedMap<K, V> {
    /// Number of entries.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.length
    }

    /// Whether the map has no entries.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.length == 0
    }

    /// The value of a key.
    #[must_use]
    pub fn get(&self, key: &K) -> Option<&V> {
        self.chunks.get(self.place(key))?.get(key)
    }

    /// Whether the map contains a key.
    #[must_use]
    pub fn contains_key(&self, key: &K) -> bool {
        self.get(key).is_some()
    }

    /// Sets the value of a key, and returns its previous value.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let place = self.place(&key);
        let Some(chunk) = self.chunks.get_mut(place).map(Arc::make_mut) else {
            self.chunks.push(Arc::new(BTreeMap::from([(key, value)])));
            self.length = 1;
            return None;
        };
        let before = chunk.insert(key, value);
        self.length += usize::from(before.is_none());
        if chunk.len() > CHUNK_ENTRIES_MAX
            && let Some(middle) = chunk.keys().nth(CHUNK_ENTRIES_MAX / 2).cloned()
        {
            let upper = chunk.split_off(&middle);
            self.chunks.insert(place + 1, Arc::new(upper));
        }
        before
    }

    /// Removes a key, and returns its value.
    pub fn remove(&mut self, key: &K) -> Option<V> {
        let place = self.place(key);
        // Only chunks that contain the key are copied.
        let chunk = self.chunks.get_mut(place).filter(|chunk| chunk.contains_key(key)).map(Arc::make_mut)?;
        let removed = chunk.remove(key);
        if chunk.is_empty() {
            self.chunks.remove(place);
        }
        self.length -= 1;
        removed
    }

    /// All entries, sorted by key.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.chunks.iter().flat_map(|chunk| chunk.iter())
    }

    /// The entries after a key, sorted by key; all entries if the key is `None`.
    pub fn after<'a>(&'a self, key: Option<&'a K>) -> impl Iterator<Item = (&'a K, &'a V)> {
        let (first, start) = match key {
            Some(key) => (self.place(key), Bound::Excluded(key)),
            None => (0, Bound::Unbounded),
        };
        self.chunks
            .iter()
            .skip(first)
            .flat_map(move |chunk| chunk.range((start, Bound::Unbounded)))
    }

    /// All values, in the order of their keys.
    pub fn values<'a>(&'a self) -> Values<'a, K, V> {
        let values: fn(&'a Chunk<K, V>) -> btree_map::Values<'a, K, V> = |chunk| chunk.values();
        self.chunks.iter().flat_map(values)
    }

    /// Mutable references to all values. This copies every chunk that a clone still uses.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.chunks.iter_mut().flat_map(|chunk| Arc::make_mut(chunk).values_mut())
    }

    /// Index of the chunk that contains the key, or would contain it.
    fn place(&self, key: &K) -> usize {
        let begins_at_or_below = |chunk: &Chunk<K, V>| chunk.first_key_value().is_some_and(|(first, _)| first <= key);
        self.chunks.partition_point(begins_at_or_below).saturating_sub(1)
    }
}

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        Self { chunks: Vec::new(), length: 0 }
    }
}

impl<K: Ord + Clone + fmt::Debug, V: Clone + fmt::Debug> fmt::Debug for SharedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

/// Maps are equal if their entries are, however the entries are split into chunks.
impl<K: Ord + Clone, V: Clone + PartialEq> PartialEq for SharedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.length == other.length && self.iter().eq(other.iter())
    }
}

impl<K: Ord + Clone, V: Clone + Eq> Eq for SharedMap<K, V> {}

impl<K: Ord + Clone, V: Clone> FromIterator<(K, V)> for SharedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::default();
        for (key, value) in entries {
            map.insert(key, value);
        }
        map
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Random changes, with few enough keys for repeated ones and enough keys for several chunks.
    fn changes() -> impl Strategy<Value = Vec<(bool, u16, u8)>> {
        prop::collection::vec((prop::bool::weighted(0.8), 0..6_000u16, any::<u8>()), 0..8_000)
    }

    proptest! {
        #![proptest_config(crate::tests::cases(24))]
        #[test]
        fn behaves_like_a_btree_map_and_clones_do_not_change(first in changes(), then in changes(), key in 0..6_000u16) {
            let (mut map, mut model) = (SharedMap::default(), BTreeMap::new());
            let mut change = |map: &mut SharedMap<u16, u8>, (inserts, key, value): (bool, u16, u8)| match inserts {
                true => assert_eq!(map.insert(key, value), model.insert(key, value)),
                false => assert_eq!(map.remove(&key), model.remove(&key)),
            };
            first.into_iter().for_each(|one| change(&mut map, one));
            let (clone, before): (_, Vec<_>) = (map.clone(), map.iter().map(|(key, value)| (*key, *value)).collect());
            then.into_iter().for_each(|one| change(&mut map, one));
            prop_assert!(clone.iter().map(|(key, value)| (*key, *value)).eq(before));
            prop_assert!(map.iter().eq(model.iter()));
            prop_assert!(map.values().eq(model.values()));
            prop_assert_eq!(map.len(), model.len());
            prop_assert_eq!(map.get(&key), model.get(&key));
            prop_assert!(map.after(Some(&key)).eq(model.range((Bound::Excluded(key), Bound::Unbounded))));
            prop_assert!(map.after(None).eq(model.iter()));
            prop_assert!(map.chunks.iter().all(|chunk| (1..=CHUNK_ENTRIES_MAX).contains(&chunk.len())));
            prop_assert!(map == model.into_iter().collect(), "chunks do not matter");
        }
    }

    #[test]
    fn clone_copies_no_entry_and_a_change_only_one_chunk() {
        let (value, entries) = (Arc::new(()), 4 * CHUNK_ENTRIES_MAX);
        let copies = || Arc::strong_count(&value) - 1 - entries;
        let mut map: SharedMap<_, _> = (0..entries).map(|key| (key, value.clone())).collect();
        let _clone = map.clone();
        assert_eq!(copies(), 0);
        map.insert(0, value.clone());
        assert!(copies() <= CHUNK_ENTRIES_MAX);
    }

    #[test]
    fn maps_differ_by_their_entries() {
        let (empty, one) = (SharedMap::default(), SharedMap::from_iter([(1, 2)]));
        assert!(empty.is_empty() && !one.is_empty());
        assert!(one.contains_key(&1) && !one.contains_key(&2));
        assert!(one != empty && one != SharedMap::from_iter([(1, 3)]));
        assert_eq!(format!("{one:?}"), "{1: 2}");
    }

    #[test]
    fn chunk_is_halved_when_it_exceeds_its_limit() {
        let sizes = |count| -> Vec<_> {
            let map: SharedMap<_, _> = (0..count).map(|key| (key, ())).collect();
            map.chunks.iter().map(|chunk| chunk.len()).collect()
        };
        assert_eq!((sizes(1_024), sizes(1_025)), (vec![1_024], vec![512, 513]));
    }
}
