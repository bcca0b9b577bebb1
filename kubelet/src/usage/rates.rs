//! Computes CPU usage rates relative to an earlier request.

use jiff::Timestamp;
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// The minimum time between stored samples, so that frequent requests do not shorten the interval that rates cover.
const MIN_SAMPLE_INTERVAL_NANOS: i128 = 10_000_000_000;

/// CPU times in core-nanoseconds, by cgroup.
type Times = BTreeMap<String, u64>;

/// The samples of two earlier requests, the older one first.
#[derive(Default)]
pub struct Rates(Mutex<[Option<(Timestamp, Times)>; 2]>);

impl Rates {
    /// Records the current CPU times and returns the nanocores since an earlier request. Cgroups that did not exist
    /// then are omitted.
    pub fn since_earlier(&self, now: Timestamp, times: Times) -> Times {
        let mut kept = self.0.lock();
        let age = |entry: &Option<(Timestamp, Times)>| {
            entry.as_ref().map_or(i128::MAX, |(at, _)| now.as_nanosecond() - at.as_nanosecond())
        };
        if age(&kept[1]) >= MIN_SAMPLE_INTERVAL_NANOS {
            kept.swap(0, 1);
            kept[1] = Some((now, times.clone()));
        }
        let earlier = kept.iter().flatten().find(|(at, _)| *at < now);
        let Some((at, old)) = earlier else { return Times::new() };
        let span = u128::try_from(now.as_nanosecond() - at.as_nanosecond()).unwrap_or(1);
        let rate = |(cgroup, time): (String, u64)| {
            let used = u128::from(time.checked_sub(*old.get(&cgroup)?)?);
            Some((cgroup, u64::try_from(used * 1_000_000_000 / span).ok()?))
        };
        times.into_iter().filter_map(rate).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_covers_the_time_since_an_earlier_request() {
        let rates = Rates::default();
        let rate_at = |second: i64, milliseconds: u64| {
            let times = Times::from([("/a".to_owned(), milliseconds * 1_000_000)]);
            let at = Timestamp::from_second(second).unwrap();
            rates.since_earlier(at, times).get("/a").copied()
        };
        assert_eq!(rate_at(100, 5000), None);
        assert_eq!(rate_at(104, 7000), Some(500_000_000), "two seconds of CPU in four");
        assert_eq!(rate_at(110, 7500), Some(250_000_000));
        assert_eq!(rate_at(112, 8500), Some(291_666_666), "still since the first");
        assert_eq!(rate_at(113, 0), None, "the cgroup was recreated");
    }
}
