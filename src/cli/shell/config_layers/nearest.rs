//! Suggests a known key for a mistyped one.

/// Lowest similarity (0 to 1) for a suggestion.
const LIKENESS_MIN: f64 = 0.75;
/// A longer key is no typing error, and comparing it takes much time and memory.
const WRITTEN_BYTES_MAX: usize = 128;

/// Finds the key in `known` that is most similar to `written`, also if it is in another table.
pub(super) fn nearest<'a>(written: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    if written.len() > WRITTEN_BYTES_MAX {
        return None;
    }
    let likeness = |key: &str| {
        let last = |key: &str| key.rsplit('.').next().unwrap_or_default().to_lowercase();
        let whole = strsim::damerau_levenshtein(&written.to_lowercase(), key) as f64;
        // The long name of a common table must not make all of its keys similar.
        let table = written
            .rfind('.')
            .filter(|dot| key.starts_with(&written[..=*dot]))
            .unwrap_or(0);
        let whole = 1.0 - whole / (written.len().max(key.len()) - table).max(1) as f64;
        // Subtract a little, to prefer a key in the table that was written.
        let part = strsim::jaro_winkler(&last(written), &last(key)) - 0.05;
        whole.max(part)
    };
    known
        .into_iter()
        .map(|key| (likeness(key), key))
        .filter(|(likeness, _)| *likeness >= LIKENESS_MIN)
        .max_by(|(a, _), (b, _)| a.total_cmp(b))
        .map(|(_, key)| key)
}

#[cfg(test)]
mod tests {
    use super::nearest;

    const KNOWN: [&str; 7] = [
        "name",
        "data_dir",
        "listen.peer",
        "listen.http",
        "advertise.peer",
        "raft.heartbeat_ms",
        "log.level",
    ];

    #[test]
    fn finds_typos_other_spellings_and_wrong_tables() {
        for (written, meant) in [
            ("nmae", Some("name")),
            ("data-dir", Some("data_dir")),
            ("dataDir", Some("data_dir")),
            ("listen.htpp", Some("listen.http")),
            ("heartbeat_ms", Some("raft.heartbeat_ms")),
            ("raft.heartbeat", Some("raft.heartbeat_ms")),
            ("advertise.per", Some("advertise.peer")),
            ("zzz", None),
        ] {
            assert_eq!(nearest(written, KNOWN), meant, "{written}");
        }
    }
}
