//! The registered routers, sorted by id. A router takes about 55 bytes beside its id, version and labels.
//!
//! The records lie packed in chunks, which clones of the table share. A chunk is copied only when it changes while a
//! clone still uses it. So cloning a million routers for a snapshot only increments some thousand reference counts.

use std::cmp::Ordering;
use std::fmt;
use std::iter::zip;
use std::ops::Range;
use std::sync::Arc;

use super::router_record::{RouterHistory, RouterRecord, limit_times, pack, router_of, unpack};
use crate::identity::ids::NAME_BYTES_MAX;
use crate::replicated::certificates::RouterNotes;
use crate::replicated::command::Registration;

/// The most bytes of a chunk with several records. Smaller chunks make cloning slower, and larger chunks make each
/// removal slower.
const CHUNK_BYTES_MAX: usize = 32 * 1024;
const SHARES_FEWER: &str = "the shared bytes only become fewer";

/// The records of routers by their id. Cheap to clone.
#[derive(Clone, Default)]
pub struct RouterTable {
    /// The chunks in the order of their ids. None is empty.
    chunks: Vec<Arc<Chunk>>,
    length: usize,
}

#[derive(Clone)]
struct Chunk {
    /// The id with which the chunk began, after its length byte, so that a search need not read the chunk's records. It
    /// is a lower bound: smaller ids belong to earlier chunks, if there are any.
    lower_bound: [u8; 1 + NAME_BYTES_MAX],
    /// All ids in the chunk share this many leading bytes with `lower_bound`.
    shared: usize,
    /// Packed records without gaps, in the order of their arrival, so that a new one moves no other.
    bytes: Vec<u8>,
    /// Where each record lies in `bytes`, sorted by id.
    spans: Vec<Span>,
}

#[derive(Clone, Copy)]
struct Span {
    /// The four bytes of the id that follow the shared ones. They decide most steps of a search, each of which would
    /// otherwise read a record that is not in the processor's cache.
    head: u32,
    start: u32,
    length: u32,
}

impl RouterTable {
    /// Number of routers.
    pub const fn len(&self) -> usize {
        self.length
    }

    /// Whether no router is registered.
    pub const fn is_empty(&self) -> bool {
        self.length == 0
    }

    /// The record of the router with this id.
    pub fn get(&self, router: impl AsRef<str>) -> Option<RouterRecord<'_>> {
        let (chunk_index, at) = self.search(router.as_ref());
        at.ok().map(|at| unpack(self.chunks[chunk_index].record(at)))
    }

    /// Whether the router with this id is registered.
    pub fn contains(&self, router: impl AsRef<str>) -> bool {
        self.search(router.as_ref()).1.is_ok()
    }

    /// Adds the record of a router, or replaces it. The new record has empty notes.
    pub fn insert(&mut self, registration: &Registration, history: &RouterHistory) {
        self.insert_with(registration, history, &RouterNotes::default());
    }

    /// Changes the notes on a router, if it is registered. Notes are what controllers have observed of the router.
    pub(super) fn note(&mut self, router: impl AsRef<str>, change: impl FnOnce(RouterNotes) -> RouterNotes) {
        if let Some(record) = self.get(router) {
            let registration = record.registration();
            let notes = change(record.notes);
            let history = record.history;
            self.insert_with(&registration, &history, &notes);
        }
    }

    pub(super) fn insert_with(&mut self, registration: &Registration, history: &RouterHistory, notes: &RouterNotes) {
        let (mut chunk_index, at) = self.search(registration.router.as_str());
        let record = pack(registration, history, notes);
        if self.chunks.is_empty() {
            self.chunks.push(Chunk::beginning_with(&record, 0).into());
        }
        if at.is_err() {
            self.length += 1;
        }
        Arc::make_mut(&mut self.chunks[chunk_index]).put(at, &record);
        while let Some(upper) = Arc::make_mut(&mut self.chunks[chunk_index]).split_if_full() {
            chunk_index += 1;
            self.chunks.insert(chunk_index, upper.into());
        }
    }

    /// Adds a record if its id sorts after all others, and returns whether it does. It fills a table faster and more
    /// densely than [`RouterTable::insert`].
    #[must_use]
    pub fn push(&mut self, registration: &Registration, history: &RouterHistory) -> bool {
        self.push_with(registration, history, &RouterNotes::default())
    }

    /// Like [`RouterTable::push`], with notes.
    #[must_use]
    pub fn push_with(&mut self, registration: &Registration, history: &RouterHistory, notes: &RouterNotes) -> bool {
        let record = pack(registration, history, notes);
        let last = self.chunks.last();
        if last.is_some_and(|last| router_of(last.record(last.spans.len() - 1)) >= router_of(&record)) {
            return false;
        }
        if last.is_none_or(|last| last.bytes.len() + record.len() > CHUNK_BYTES_MAX) {
            self.chunks.push(Chunk::beginning_with(&record, CHUNK_BYTES_MAX).into());
        }
        let last = Arc::make_mut(self.chunks.last_mut().expect("it was added above"));
        last.put(Err(last.spans.len()), &record);
        self.length += 1;
        true
    }

    /// Removes the record of a router, and returns whether there was one.
    pub fn remove(&mut self, router: impl AsRef<str>) -> bool {
        let (chunk_index, Ok(at)) = self.search(router.as_ref()) else {
            return false;
        };
        let chunk = Arc::make_mut(&mut self.chunks[chunk_index]);
        chunk.remove(at);
        if chunk.spans.is_empty() {
            self.chunks.remove(chunk_index);
        }
        self.length -= 1;
        true
    }

    /// Sets registration times after `time_ms` back to it. It works in place, because the state is locked meanwhile.
    pub(super) fn limit_times(&mut self, time_ms: u64) {
        for chunk in self.chunks.iter_mut().map(Arc::make_mut) {
            for at in 0..chunk.spans.len() {
                let record = chunk.span(at);
                limit_times(&mut chunk.bytes[record], time_ms);
            }
        }
    }

    /// Clears the times since which routers have been gone, because they may be outdated in a restored state.
    pub(crate) fn clear_gone_times(&mut self) {
        for record in self.clone().iter().filter(|record| record.notes.gone_since_ms != 0) {
            self.note(record.router, |known| RouterNotes {
                gone_since_ms: 0,
                ..known
            });
        }
    }

    /// All records, sorted by id.
    pub fn iter(&self) -> impl Iterator<Item = RouterRecord<'_>> {
        self.after("")
    }

    /// The records whose ids sort after this text, in order.
    pub fn after(&self, router: &str) -> impl Iterator<Item = RouterRecord<'_>> + use<'_> {
        let (chunk_index, at) = self.search(router);
        let packed = self.chunks[chunk_index..].iter().flat_map(|chunk| chunk.records());
        let first = match at {
            Ok(found) => found + 1,
            Err(next) => next,
        };
        packed.skip(first).map(unpack)
    }

    /// The chunk that has this router or would get it, and the result of a binary search in that chunk.
    fn search(&self, router: &str) -> (usize, Result<usize, usize>) {
        let Some(later) = self.chunks.get(1..) else {
            return (0, Err(0));
        };
        let chunk_index = later.partition_point(|chunk| router_of(&chunk.lower_bound) <= router.as_bytes());
        (chunk_index, self.chunks[chunk_index].search(router.as_bytes()))
    }
}

impl Chunk {
    /// An empty chunk with room for `bytes`, whose first record will be this one.
    fn beginning_with(record: &[u8], bytes: usize) -> Self {
        Self {
            lower_bound: std::array::from_fn(|at| record.get(at).copied().unwrap_or_default()),
            shared: router_of(record).len(),
            bytes: Vec::with_capacity(bytes),
            spans: Vec::new(),
        }
    }

    fn span(&self, at: usize) -> Range<usize> {
        let Span { start, length, .. } = self.spans[at];
        start as usize..(start + length) as usize
    }

    fn search(&self, router: &[u8]) -> Result<usize, usize> {
        let head = self.head(router);
        self.spans.binary_search_by(|span| {
            let by_head = head.map_or(Ordering::Equal, |head| span.head.cmp(&head));
            by_head.then_with(|| router_of(&self.bytes[span.start as usize..]).cmp(router))
        })
    }

    /// The head of an id, padded with zeros; `None` if it lacks the shared bytes.
    fn head(&self, router: &[u8]) -> Option<u32> {
        let rest = router.strip_prefix(&router_of(&self.lower_bound)[..self.shared])?;
        Some(u32::from_be_bytes(std::array::from_fn(|at| {
            rest.get(at).copied().unwrap_or_default()
        })))
    }

    /// Returns the head of an id that is about to be added. If that id shares fewer bytes with `lower_bound`, all heads
    /// change.
    fn admit(&mut self, router: &[u8]) -> u32 {
        if let Some(head) = self.head(router) {
            return head;
        }
        self.shared = zip(router, router_of(&self.lower_bound))
            .take_while(|(one, other)| one == other)
            .count();
        for at in 0..self.spans.len() {
            self.spans[at].head = self.head(router_of(self.record(at))).expect(SHARES_FEWER);
        }
        self.head(router).expect(SHARES_FEWER)
    }

    fn record(&self, at: usize) -> &[u8] {
        &self.bytes[self.span(at)]
    }

    fn records(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.spans.len()).map(|at| self.record(at))
    }

    /// Replaces the record at `Ok(index)`, or inserts one at `Err(index)`. It adds no spare capacity.
    fn put(&mut self, at: Result<usize, usize>, record: &[u8]) {
        if let Ok(found) = at {
            let old = self.span(found);
            // The usual change of a registration keeps its size.
            if old.len() == record.len() {
                self.bytes[old].copy_from_slice(record);
                return;
            }
            self.remove(found);
        }
        let (Ok(at) | Err(at)) = at;
        let span = Span {
            head: self.admit(router_of(record)),
            start: self.bytes.len() as u32,
            length: record.len() as u32,
        };
        self.bytes.reserve_exact(record.len());
        self.bytes.extend_from_slice(record);
        self.spans.insert(at, span);
    }

    fn remove(&mut self, at: usize) {
        self.bytes.drain(self.span(at));
        self.bytes.shrink_to_fit();
        let gap = self.spans.remove(at);
        for span in self.spans.iter_mut().filter(|span| span.start > gap.start) {
            span.start -= gap.length;
        }
    }

    /// Splits a chunk that is over its limit: keeps the records that fit into half, at least one, and returns the rest.
    fn split_if_full(&mut self) -> Option<Self> {
        if self.bytes.len() <= CHUNK_BYTES_MAX || self.spans.len() == 1 {
            return None;
        }
        let ends = self.records().scan(0, |end, record| {
            *end += record.len();
            Some(*end)
        });
        let kept = ends.take_while(|end| *end <= CHUNK_BYTES_MAX / 2).count().max(1);
        let upper = self.copy(kept..self.spans.len());
        *self = self.copy(0..kept);
        Some(upper)
    }

    fn copy(&self, records: Range<usize>) -> Self {
        let bytes = records.clone().map(|at| self.span(at).len()).sum();
        let mut copy = Self::beginning_with(self.record(records.start), bytes);
        copy.spans.reserve_exact(records.len());
        for at in records {
            copy.put(Err(copy.spans.len()), self.record(at));
        }
        copy
    }
}

impl fmt::Debug for RouterTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let entries = self.iter().map(|record| (record.registration(), record.history));
        f.debug_map().entries(entries).finish()
    }
}

/// Tables are equal if their records are, however these are split into chunks.
impl PartialEq for RouterTable {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for RouterTable {}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::ops::Bound;

    use proptest::prelude::*;

    use super::*;
    use crate::identity::ids::{BootId, RouterId};
    use crate::negotiation::ProtocolRange;

    /// Sizes of the one label of each router, by id.
    type Model = BTreeMap<String, usize>;

    fn registration(router: &str, label_bytes: usize) -> Registration {
        Registration {
            router: RouterId::new(router).unwrap(),
            boot: BootId::from_u128(1),
            sequence: 1,
            software_version: String::new(),
            protocols: ProtocolRange::SUPPORTED,
            labels: [(String::new(), "x".repeat(label_bytes))].into_iter().collect(),
            keys: Vec::new(),
        }
    }

    fn insert(table: &mut RouterTable, router: &str, label_bytes: usize) {
        table.insert(&registration(router, label_bytes), &RouterHistory::default());
    }

    fn push(table: &mut RouterTable, router: &str, label_bytes: usize) -> bool {
        table.push(&registration(router, label_bytes), &RouterHistory::default())
    }

    fn table_of(model: &Model) -> RouterTable {
        let mut table = RouterTable::default();
        model.iter().for_each(|(id, bytes)| insert(&mut table, id, *bytes));
        table
    }

    /// Routers whose packed records have 1 KiB each.
    fn of_one_kib(count: usize) -> RouterTable {
        table_of(&(0..count).map(|number| (format!("{number:04}"), 973)).collect())
    }

    fn entry(record: RouterRecord<'_>) -> (String, usize) {
        (record.router.into(), record.labels().next().unwrap().1.len())
    }

    /// Removals and insertions, some of which are larger than a chunk.
    fn changes() -> impl Strategy<Value = Vec<(u16, Option<usize>)>> {
        let bytes = prop_oneof![50 => 0..3_000usize, 1 => 0..2 * CHUNK_BYTES_MAX];
        prop::collection::vec((0..300u16, prop::option::weighted(0.7, bytes)), 0..600)
    }

    proptest! {
        #![proptest_config(crate::tests::cases(48))]
        #[test]
        fn behaves_like_a_btree_map_and_clones_do_not_change(first in changes(), then in changes(), id in 0..300u16) {
            let (mut table, mut model, id) = (RouterTable::default(), Model::new(), id.to_string());
            let change = |table: &mut RouterTable, model: &mut Model, (id, bytes): (u16, Option<usize>)| match bytes {
                Some(bytes) => _ = (insert(table, &id.to_string(), bytes), model.insert(id.to_string(), bytes)),
                None => assert_eq!(table.remove(id.to_string()), model.remove(&id.to_string()).is_some()),
            };
            first.into_iter().for_each(|one| change(&mut table, &mut model, one));
            let (clone, before) = (table.clone(), model.clone());
            then.into_iter().for_each(|one| change(&mut table, &mut model, one));
            prop_assert!(clone.iter().map(entry).eq(before));
            prop_assert!(table.iter().map(entry).eq(model.clone()));
            prop_assert_eq!((table.len(), table.contains(&id)), (model.len(), model.contains_key(&id)));
            prop_assert_eq!(table.get(&id).map(entry), model.get(&id).map(|bytes| (id.clone(), *bytes)));
            let later = model.range::<str, _>((Bound::Excluded(&*id), Bound::Unbounded)).map(|(id, _)| id);
            prop_assert!(table.after(&id).map(|record| record.router).eq(later));
            for Chunk { bytes, spans, .. } in table.chunks.iter().map(Arc::as_ref) {
                prop_assert!(spans.len() == 1 || (1..=CHUNK_BYTES_MAX).contains(&bytes.len()));
                prop_assert_eq!(bytes.capacity(), spans.iter().map(|span| span.length as usize).sum::<usize>());
            }
            let mut pushed = RouterTable::default();
            prop_assert!(model.iter().all(|(id, bytes)| push(&mut pushed, id, *bytes)));
            prop_assert!(table == pushed && pushed.len() == model.len(), "chunks do not matter");
            prop_assert!(model.keys().all(|id| pushed.contains(id)));
        }
    }

    proptest! {
        #![proptest_config(crate::tests::cases(256))]
        /// Such ids share many bytes, differ only behind their heads, and are beginnings of each other.
        #[test]
        fn similar_ids_are_sorted_and_found(ids in prop::collection::vec((0..9usize, 0..4usize, 0..9usize), 1..80)) {
            let id = |(before, letter, after)| "a".repeat(before) + ["-", "a", "b", "z"][letter] + &"a".repeat(after);
            let (mut table, mut model) = (RouterTable::default(), Model::new());
            for id in ids.into_iter().map(id) {
                let known = model.remove(&id).is_some();
                prop_assert_eq!(table.remove(&id), known);
                if !known {
                    insert(&mut table, &id, 2_000);
                    model.insert(id, 2_000);
                }
            }
            prop_assert!(table.iter().map(entry).eq(model.clone()));
            // An operator may begin a listing after any text.
            for text in ["", "\0", "a\0", "aaaaa\0\0", "aaaaaab", "ä"] {
                let later = model.keys().filter(|id| id.as_str() > text);
                prop_assert!(table.after(text).map(|record| record.router).eq(later));
            }
        }
    }

    #[test]
    fn clone_copies_no_chunk_and_a_change_only_one() {
        let mut table = of_one_kib(100);
        let copies = |table: &RouterTable| table.chunks.iter().filter(|one| Arc::strong_count(one) == 1).count();
        let _clone = table.clone();
        assert_eq!(copies(&table), 0);
        insert(&mut table, "0000", 0);
        assert_eq!(copies(&table), 1);
    }

    #[test]
    fn finds_a_router_and_those_after_it() {
        let table = of_one_kib(40);
        assert!(table.contains("0015") && !table.contains("00150"));
        let next = ["0014", "0015", "00150", "0039"].map(|id| table.after(id).next().map(|record| record.router));
        assert_eq!(next, [Some("0015"), Some("0016"), Some("0016"), None]);
    }

    #[test]
    fn chunk_can_begin_with_the_longest_id() {
        let longest = "r".repeat(NAME_BYTES_MAX);
        assert!(table_of(&[(longest.clone(), 0)].into()).contains(longest.as_str()));
    }

    #[test]
    fn record_of_the_same_size_replaces_the_old_one() {
        let mut table = of_one_kib(3);
        let (mut changed, history) = (table.get("0001").unwrap().registration(), RouterHistory::default());
        changed.sequence += 1;
        table.insert(&changed, &history);
        assert!(table.iter().map(|record| record.sequence).eq([1, 2, 1]));
    }

    #[test]
    fn chunk_is_halved_above_its_limit() {
        let sizes = |count| -> Vec<_> { of_one_kib(count).chunks.iter().map(|one| one.bytes.len()).collect() };
        assert_eq!((sizes(32), sizes(33)), (vec![32 * 1024], vec![16 * 1024, 17 * 1024]));
    }

    #[test]
    fn pushed_records_fill_their_chunks_and_must_be_sorted() {
        let mut table = RouterTable::default();
        assert!((0..33).all(|number| push(&mut table, &format!("{number:04}"), 973)));
        assert!(!push(&mut table, "0032", 0) && !push(&mut table, "00310", 0));
        assert!(table.chunks.iter().map(|one| one.bytes.len()).eq([32 * 1024, 1024]));
    }

    #[test]
    fn tables_differ_by_their_records() {
        let [mut one, other] = [1, 2].map(|bytes| table_of(&[("a".to_owned(), bytes)].into()));
        assert!(one != other && one != RouterTable::default() && !one.is_empty());
        assert!(format!("{one:?}").contains(r#"RouterId("a")"#));
        assert!(one.remove("a") && one.is_empty() && one.chunks.is_empty());
    }

    #[test]
    fn a_restore_forgets_only_since_when_a_router_is_gone() {
        let mut state = crate::state::ClusterState::default();
        insert(&mut state.routers, "edge", 1);
        state.routers.note("edge", |known| RouterNotes {
            newest_controller: 3,
            ..known
        });
        let expected = state.routers.clone();
        state.routers.note("edge", |known| RouterNotes {
            gone_since_ms: 9,
            ..known
        });
        assert_eq!(crate::recovery::without_stale_grants(state).routers, expected);
    }
}
