//! Ranges of estimated sizes and costs.

use crate::cost::scaled;

/// The lower and upper bound of a size or cost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Range {
    pub min: u64,
    /// `u64::MAX` if unbounded.
    pub max: u64,
}

impl Range {
    pub(super) const ZERO: Range = Range::exact(0);
    pub(super) const ONE: Range = Range::exact(1);
    pub(super) const ANY: Range = Range::up_to(u64::MAX);

    pub(super) const fn exact(n: u64) -> Range {
        Range { min: n, max: n }
    }

    pub(super) const fn up_to(max: u64) -> Range {
        Range { min: 0, max }
    }

    pub(super) fn add(self, other: Range) -> Range {
        Range { min: self.min.saturating_add(other.min), max: self.max.saturating_add(other.max) }
    }

    pub(super) fn times(self, other: Range) -> Range {
        Range { min: self.min.saturating_mul(other.min), max: self.max.saturating_mul(other.max) }
    }

    pub(super) fn scaled(self, factor: f64) -> Range {
        Range { min: scaled(self.min, factor), max: scaled(self.max, factor) }
    }

    pub(super) fn union(self, other: Range) -> Range {
        Range { min: self.min.min(other.min), max: self.max.max(other.max) }
    }
}
