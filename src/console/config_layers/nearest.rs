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
    known
        .into_iter()
        .map(|key| (likeness(written, key), key))
        .filter(|(likeness, _)| *likeness >= LIKENESS_MIN)
        .max_by(|(a, _), (b, _)| a.total_cmp(b))
        .map(|(_, key)| key)
}

/// How similar two keys are, from 0 to 1. The better of two comparisons counts: that of the whole keys, and that of
/// their last parts.
fn likeness(written: &str, known: &str) -> f64 {
    let edits = strsim::damerau_levenshtein(&written.to_lowercase(), known);
    // The name of a common table does not count, or a long one would make all its keys similar.
    let common_table_length = match written.rfind('.') {
        Some(dot) if known.starts_with(&written[..=dot]) => dot,
        _ => 0,
    };
    let compared_length = (written.len().max(known.len()) - common_table_length).max(1);
    let of_whole_keys = 1.0 - edits as f64 / compared_length as f64;
    // This one counts a little less, to prefer a key in the table that was written.
    let of_last_parts = strsim::jaro_winkler(&last_part(written), &last_part(known)) - 0.05;
    of_whole_keys.max(of_last_parts)
}

fn last_part(key: &str) -> String {
    key.rsplit('.').next().unwrap_or_default().to_lowercase()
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
