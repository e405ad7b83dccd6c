//! Estimates how many bytes a part of the log has. Instead of the size of each entry, it keeps one mark for each MiB.

use std::collections::VecDeque;

use parking_lot::Mutex;

/// Precision of the measured log size.
const MARK_EVERY_BYTES: u64 = 1024 * 1024;

#[derive(Debug, Default)]
pub(crate) struct LogSizes {
    inner: Mutex<Sizes>,
}

#[derive(Debug, Default)]
struct Sizes {
    /// The bytes of all entries that were ever added.
    total: u64,
    /// Each mark has the index of an entry, and the value of `total` before that entry was added.
    marks: VecDeque<(u64, u64)>,
}

impl LogSizes {
    /// Adds an appended entry. A replaced entry counts twice, so the size is an upper bound.
    pub(crate) fn appended(&self, index: u64, bytes: usize) {
        let mut sizes = self.inner.lock();
        let before = sizes.total;
        // After a truncation, the marks of the replaced entries go, so that the marks stay in the order of their
        // indexes.
        while sizes.marks.back().is_some_and(|(marked, _)| *marked >= index) {
            sizes.marks.pop_back();
        }
        if sizes
            .marks
            .back()
            .is_none_or(|(_, marked)| before - marked >= MARK_EVERY_BYTES)
        {
            sizes.marks.push_back((index, before));
        }
        sizes.total += bytes as u64;
    }

    /// Size of the entries after `index`. It counts from the nearest mark before them, so it can be too large by about
    /// [`MARK_EVERY_BYTES`], and by replaced entries. Also forgets the marks that are no longer needed once the log is
    /// purged up to the index `purged`.
    pub(crate) fn after(&self, index: u64, purged: Option<u64>) -> u64 {
        let mut sizes = self.inner.lock();
        while sizes.marks.get(1).is_some_and(|(next, _)| Some(*next) <= purged) {
            sizes.marks.pop_front();
        }
        let place = sizes
            .marks
            .partition_point(|(marked, _)| *marked <= index.saturating_add(1));
        let before = sizes
            .marks
            .get(place.saturating_sub(1))
            .map_or(sizes.total, |(_, before)| *before);
        sizes.total - before
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_precise_to_one_mark_and_forget_purged_entries() {
        let sizes = LogSizes::default();
        let entry = 100 * 1024;
        (0..1_000).for_each(|index| sizes.appended(index, entry));
        for index in [0, 1, 499, 998, 999] {
            let (exact, measured) = ((999 - index) * entry as u64, sizes.after(index, None));
            assert!(
                (exact..=exact + MARK_EVERY_BYTES + entry as u64).contains(&measured),
                "{index}: {measured}"
            );
        }
        for index in 400..1_000 {
            sizes.appended(index, entry);
        }
        for index in [100, 450, 700, 999] {
            assert!(
                sizes.after(index, None) >= (999 - index) * entry as u64,
                "{index}, after a truncation"
            );
        }
        let all = sizes.inner.lock().marks.len();
        sizes.after(999, Some(500));
        assert!(sizes.inner.lock().marks.len() <= all / 2 + 1);
    }
}
