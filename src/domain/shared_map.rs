//! A sorted map that is cheap to clone: cloning a million entries increments a few thousand reference counts.
//!
//! The entries are stored in shared chunks. A chunk is copied when it changes while a clone still uses it.

use std::fmt;
use std::sync::Arc;

/// Most entries in a chunk. Smaller chunks make cloning slower; larger ones make the first change after cloning slower.
const CHUNK_ENTRIES_MAX: usize = 512;

/// Sorted by key. A vector, because the nodes of a B-tree are half empty when it is filled in order.
type Chunk<K, V> = Arc<Vec<(K, V)>>;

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
        let (place, at) = self.search(key);
        at.ok().map(|at| &self.chunks[place][at].1)
    }

    /// Whether the map contains a key.
    #[must_use]
    pub fn contains_key(&self, key: &K) -> bool {
        self.get(key).is_some()
    }

    /// Sets the value of a key, and returns its previous value.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let (place, at) = self.search(&key);
        if self.chunks.is_empty() {
            self.chunks.push(Chunk::default());
        }
        let chunk = Arc::make_mut(&mut self.chunks[place]);
        match at {
            Ok(at) => return Some(std::mem::replace(&mut chunk[at].1, value)),
            Err(at) => chunk.insert(at, (key, value)),
        }
        self.length += 1;
        if chunk.len() == CHUNK_ENTRIES_MAX {
            let lower = chunk.drain(..CHUNK_ENTRIES_MAX / 2).collect();
            self.chunks.insert(place, Arc::new(lower));
        }
        None
    }

    /// Removes a key, and returns its value.
    pub fn remove(&mut self, key: &K) -> Option<V> {
        let (place, Ok(at)) = self.search(key) else { return None };
        let chunk = Arc::make_mut(&mut self.chunks[place]);
        let (_, removed) = chunk.remove(at);
        if chunk.is_empty() {
            self.chunks.remove(place);
        }
        self.length -= 1;
        Some(removed)
    }

    /// All entries, sorted by key.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.after(None)
    }

    /// The entries after a key, sorted by key; all entries if the key is `None`.
    pub fn after<'a>(&'a self, key: Option<&'a K>) -> impl Iterator<Item = (&'a K, &'a V)> {
        let (place, at) = key.map_or((0, Err(0)), |key| self.search(key));
        let entries = self.chunks[place..].iter().flat_map(|chunk| chunk.iter());
        entries
            .skip(at.map_or_else(|next| next, |found| found + 1))
            .map(|(key, value)| (key, value))
    }

    /// All values, in the order of their keys.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    /// Mutable references to all values. This copies every chunk that a clone still uses.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.chunks
            .iter_mut()
            .flat_map(|chunk| Arc::make_mut(chunk).iter_mut())
            .map(|(_, value)| value)
    }

    /// The chunk that contains the key or would contain it, and the result of a binary search in that chunk.
    fn search(&self, key: &K) -> (usize, Result<usize, usize>) {
        let Some((last, others)) = self.chunks.split_last() else {
            return (0, Err(0));
        };
        let ends_before = |chunk: &Chunk<K, V>| chunk.last().is_some_and(|(last, _)| last < key);
        // A snapshot is read in order.
        if ends_before(last) {
            return (others.len(), Err(last.len()));
        }
        let place = others.partition_point(ends_before);
        (place, self.chunks[place].binary_search_by(|(other, _)| other.cmp(key)))
    }
}

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        Self {
            chunks: Vec::new(),
            length: 0,
        }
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
    use std::collections::BTreeMap;
    use std::ops::Bound;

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
    fn chunk_is_halved_at_its_limit() {
        let sizes = |count| -> Vec<_> {
            let map: SharedMap<_, _> = (0..count).map(|key| (key, ())).collect();
            map.chunks.iter().map(|chunk| chunk.len()).collect()
        };
        assert_eq!((sizes(511), sizes(512)), (vec![511], vec![256, 256]));
    }
}
