//! Sets of completion indexes, in the status format `0,3-5`.

use std::fmt;

/// A set of indexes, as sorted, non-adjacent ranges.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Indexes(Vec<(u32, u32)>);

impl Indexes {
    /// Parses a list, skipping entries that are not numbers below `completions`.
    pub fn parse(text: &str, completions: u32) -> Self {
        let mut indexes = Indexes::default();
        for part in text.split(',') {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            if let (Ok(first), Ok(last)) = (first.parse::<u32>(), last.parse::<u32>())
                && first <= last
                && first < completions
            {
                indexes.add(first, last.min(completions - 1));
            }
        }
        indexes
    }

    pub fn insert(&mut self, index: u32) {
        self.add(index, index);
    }

    /// Adds a range, merging it with overlapping and adjacent ranges.
    fn add(&mut self, first: u32, last: u32) {
        let from = self.0.partition_point(|range| range.1.saturating_add(1) < first);
        let to = self.0.partition_point(|range| range.0 <= last.saturating_add(1));
        let joined = &self.0[from..to];
        let first = joined.first().map_or(first, |range| range.0.min(first));
        let last = joined.last().map_or(last, |range| range.1.max(last));
        self.0.splice(from..to, [(first, last)]);
    }

    pub fn contains(&self, index: u32) -> bool {
        let at = self.0.partition_point(|range| range.1 < index);
        self.0.get(at).is_some_and(|range| range.0 <= index)
    }

    /// The number of indexes.
    pub fn len(&self) -> usize {
        self.0.iter().map(|(first, last)| (last - first) as usize + 1).sum()
    }

    /// The size of the intersection.
    pub fn shared_with(&self, other: &Indexes) -> usize {
        let of = |a: &(u32, u32), b: &(u32, u32)| {
            (a.1.min(b.1) + 1).saturating_sub(a.0.max(b.0)) as usize
        };
        self.0.iter().map(|a| other.0.iter().map(|b| of(a, b)).sum::<usize>()).sum()
    }
}

impl fmt::Display for Indexes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, (first, last)) in self.0.iter().enumerate() {
            let comma = if i > 0 { "," } else { "" };
            match last - first {
                0 => write!(f, "{comma}{first}")?,
                1 => write!(f, "{comma}{first},{last}")?,
                _ => write!(f, "{comma}{first}-{last}")?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    #[test]
    fn index_lists_are_parsed_and_formatted() {
        let read = |text: &str| Indexes::parse(text, 10).to_string();
        assert_eq!(read("0,1,3-5,7"), "0,1,3-5,7");
        assert_eq!(read("3,1,2,x,5-4,8-40,12"), "1-3,8,9");
        assert_eq!(read(""), "");
        let some = Indexes::parse("0,3-5,8", 10);
        let rule = Indexes::parse("1-4,8,9", 10);
        assert_eq!(some.shared_with(&rule), 3);
    }

    proptest! {
        #[test]
        fn indexes_behave_like_a_set(all in prop::collection::vec(0u32..40, 0..60)) {
            let mut indexes = Indexes::default();
            all.iter().for_each(|index| indexes.insert(*index));
            let set: BTreeSet<u32> = all.into_iter().collect();
            prop_assert_eq!(indexes.len(), set.len());
            prop_assert!((0..45).all(|i| indexes.contains(i) == set.contains(&i)));
            prop_assert_eq!(&Indexes::parse(&indexes.to_string(), 40), &indexes);
        }
    }
}
