//! Finds the existing name that a misspelled name most likely means.

/// Returns the candidate that is closest to `wanted`, if it is close enough to be a misspelling: at most one edit in
/// three characters (ignoring case), or the same name with one more or one less word, as in `db` and `db-primary`.
pub fn nearest<'a>(wanted: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let lower = wanted.to_lowercase();
    let scored = candidates.into_iter().filter(|name| *name != wanted).filter_map(|name| {
        let other = name.to_lowercase();
        let distance = strsim::osa_distance(&lower, &other);
        let is_typo = distance <= (lower.len().max(other.len()) / 3).clamp(1, 4)
            && distance < lower.len().max(other.len());
        let is_close = is_typo || extends(&lower, &other) || extends(&other, &lower);
        is_close.then_some((!is_typo, distance, name))
    });
    scored.min().map(|(_, _, name)| name)
}

/// Whether `long` is `short` with one more word before or after it.
fn extends(long: &str, short: &str) -> bool {
    const SEPARATORS: [char; 3] = ['-', '_', '.'];
    long.split_once(SEPARATORS).is_some_and(|(_, rest)| rest == short)
        || long.rsplit_once(SEPARATORS).is_some_and(|(rest, _)| rest == short)
}

#[cfg(test)]
mod tests {
    use super::nearest;

    #[test]
    fn misspellings_match_and_unrelated_names_do_not() {
        let names = ["app-config", "app-secrets", "db-primary", "web", "PASSWORD", "x"];
        for (wanted, found) in [
            ("app-confg", Some("app-config")),
            ("wbe", Some("web")),
            ("password", Some("PASSWORD")),
            ("db", Some("db-primary")),
            ("api", None),
            ("y", None),
            ("web", None),
        ] {
            assert_eq!(nearest(wanted, names), found, "{wanted}");
        }
    }
}
