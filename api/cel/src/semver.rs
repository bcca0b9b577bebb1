//! Semantic versions, compared by the rules of semver.org.

use std::cmp::Ordering;

/// A semantic version. Build metadata (after `+`) does not affect the order.
#[derive(Clone, Debug)]
pub struct Semver {
    pub numbers: [u64; 3],
    pre: Vec<String>,
}

fn number(text: &str) -> Option<u64> {
    let has_leading_zero_or_plus = text != "0" && text.starts_with(['0', '+']);
    if has_leading_zero_or_plus {
        return None;
    }
    text.parse().ok()
}

fn identifiers(text: &str, numbers: bool) -> Option<Vec<String>> {
    let fits = |part: &str| {
        let chars = part.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
        let numeric = part.chars().all(|c| c.is_ascii_digit());
        !part.is_empty() && chars && !(numbers && numeric && number(part).is_none())
    };
    text.split('.').map(|part| fits(part).then(|| part.to_string())).collect()
}

impl Semver {
    /// Parses `1.2.3-rc.1+build`.
    pub fn parse(text: &str) -> Option<Semver> {
        let (text, build) = text.split_once('+').map_or((text, None), |(t, b)| (t, Some(b)));
        if let Some(build) = build {
            identifiers(build, false)?;
        }
        let (core, pre) = text.split_once('-').map_or((text, None), |(c, p)| (c, Some(p)));
        let mut parts = core.split('.');
        let numbers = [number(parts.next()?)?, number(parts.next()?)?, number(parts.next()?)?];
        if parts.next().is_some() {
            return None;
        }
        let pre = pre.map_or(Some(Vec::new()), |pre| identifiers(pre, true))?;
        Some(Semver { numbers, pre })
    }

    /// Like [`Semver::parse`], but also accepts `v1.2` and `01.2.3`.
    pub fn parse_tolerant(text: &str) -> Option<Semver> {
        let text = text.trim();
        let text = text.strip_prefix('v').unwrap_or(text);
        let end = text.find(['-', '+']).unwrap_or(text.len());
        let (core, rest) = text.split_at(end);
        let mut parts: Vec<&str> = core
            .split('.')
            .map(|part| match part.trim_start_matches('0') {
                "" if !part.is_empty() => "0",
                other => other,
            })
            .collect();
        if parts.len() < 3 && !rest.is_empty() {
            return None;
        }
        while parts.len() < 3 {
            parts.push("0");
        }
        Semver::parse(&format!("{}{rest}", parts.join(".")))
    }

    /// Compares by semver precedence.
    pub fn compare(&self, other: &Semver) -> Ordering {
        let by_numbers = self.numbers.cmp(&other.numbers);
        by_numbers.then_with(|| match (self.pre.is_empty(), other.pre.is_empty()) {
            (true, true) => Ordering::Equal,
            (true, false) => Ordering::Greater,
            (false, true) => Ordering::Less,
            (false, false) => compare_pre(&self.pre, &other.pre),
        })
    }
}

fn compare_pre(a: &[String], b: &[String]) -> Ordering {
    for (x, y) in a.iter().zip(b) {
        let order = match (x.parse::<u64>(), y.parse::<u64>()) {
            (Ok(x), Ok(y)) => x.cmp(&y),
            (Ok(_), Err(_)) => Ordering::Less,
            (Err(_), Ok(_)) => Ordering::Greater,
            (Err(_), Err(_)) => x.cmp(y),
        };
        if order.is_ne() {
            return order;
        }
    }
    a.len().cmp(&b.len())
}
