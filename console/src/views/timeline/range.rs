//! The period that a timeline shows. The URL has it as `since` and `until`, with the values of `rkubectl history`.

use crate::route::Route;
use jiff::{SignedDuration, Timestamp};
use rkube_cli::at::Time;
use rkube_cli::error::{Error, Result};

pub const PRESETS: [&str; 6] = ["5m", "15m", "1h", "6h", "24h", "7d"];
const DEFAULT_SINCE: &str = "1h";
pub const MIN_SECONDS: i64 = 2;
pub const MAX_SECONDS: i64 = 366 * 86_400;
/// A window that ends now advances in this many steps per length, so that most renders are equal.
const STEPS: i64 = 300;

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Range {
    pub since: Time,
    /// `None` for the present.
    pub until: Option<Timestamp>,
}

/// A range at one moment.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Window {
    pub start: Timestamp,
    pub end: Timestamp,
    /// Whether it ends with the present.
    pub is_live: bool,
}

/// The value of `since`, with its default.
pub fn since(route: &Route) -> &str {
    Some(route.param("since")).filter(|since| !since.is_empty()).unwrap_or(DEFAULT_SINCE)
}

/// A preset that is shorter than the default, and covers the whole life of a cluster of this age.
pub fn fitting_preset(age: SignedDuration) -> Option<&'static str> {
    match age.as_mins() {
        ..5 => Some("5m"),
        5..15 => Some("15m"),
        _ => None,
    }
}

impl Range {
    pub fn parse(route: &Route, now: Timestamp) -> Result<Range> {
        let invalid = |name: &str, why: &str| {
            Error::msg(format!("invalid {name} {:?} in the URL: {why}", route.param(name)))
        };
        let since: Time = since(route).parse().map_err(|why| invalid("since", why))?;
        let until = Some(route.param("until")).filter(|until| !until.is_empty());
        let until = until.map(str::parse::<Timestamp>).transpose();
        let until = until.map_err(|_| invalid("until", "expected an RFC 3339 time"))?;
        let end = until.unwrap_or(now).min(now);
        match end.as_second() - since.resolve(now).as_second() {
            1..=MAX_SECONDS if end.as_second() > 0 => Ok(Range { since, until }),
            _ => Err(invalid("since", "the range must be in the past, and at most a year long")),
        }
    }

    pub fn window(self, now: Timestamp) -> Window {
        let start = self.since.resolve(now);
        if let Some(end) = self.until.filter(|until| *until <= now) {
            return Window { start, end, is_live: false };
        }
        let step = (now.duration_since(start).as_secs() / STEPS).max(1);
        let end = second((now.as_second() / step + 1) * step);
        Window { start: self.since.resolve(end), end, is_live: true }
    }
}

impl Window {
    pub fn seconds(self) -> i64 {
        self.length().as_secs()
    }

    fn length(self) -> SignedDuration {
        self.end.duration_since(self.start)
    }

    /// A live window also contains the future, because the cluster's clock may be ahead.
    pub fn contains(self, time: Timestamp) -> bool {
        self.start <= time && (self.is_live || time <= self.end)
    }

    /// The position of a time, from 0 to 100.
    pub fn percent(self, time: Timestamp) -> f64 {
        (100.0 * time.duration_since(self.start).div_duration_f64(self.length())).clamp(0.0, 100.0)
    }

    /// The URL of the period of `seconds` that ends at `end`. A period that reaches the present follows it.
    pub fn link(route: &Route, end: i64, seconds: i64, now: Timestamp) -> String {
        let seconds = seconds.clamp(MIN_SECONDS, MAX_SECONDS);
        let (since, until) = if end >= now.as_second() {
            (duration(seconds), String::new())
        } else {
            (second(end - seconds).to_string(), second(end).to_string())
        };
        route.with(&[("since", &since), ("until", &until), ("page", "")])
    }
}

fn second(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap_or_default()
}

fn duration(seconds: i64) -> String {
    match seconds {
        _ if seconds % 86_400 == 0 && seconds > 86_400 => format!("{}d", seconds / 86_400),
        _ if seconds % 3600 == 0 => format!("{}h", seconds / 3600),
        _ if seconds % 60 == 0 => format!("{}m", seconds / 60),
        _ => format!("{seconds}s"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn window(url: &str, now: &str) -> Result<Window> {
        let now = now.parse().unwrap();
        Ok(Range::parse(&Route::parse(url).unwrap(), now)?.window(now))
    }

    #[test]
    fn live_window_advances_in_steps() {
        let at = |now| window("/timeline", now).unwrap();
        assert_eq!(at("2026-01-01T12:00:01Z"), at("2026-01-01T12:00:11Z"));
        assert_eq!(at("2026-01-01T12:00:01Z").start.to_string(), "2026-01-01T11:00:12Z");
        assert_ne!(at("2026-01-01T12:00:01Z"), at("2026-01-01T12:00:13Z"));
    }

    #[test]
    fn links_lead_to_their_period_and_follow_the_present() {
        let route = Route::parse("/timeline?page=2").unwrap();
        let text = "2026-01-01T12:00:00Z";
        let now: Timestamp = text.parse().unwrap();
        assert_eq!(Window::link(&route, now.as_second() + 5, 900, now), "/timeline?since=15m");
        let past = window(&Window::link(&route, now.as_second() - 60, 30, now), text).unwrap();
        assert_eq!((past.seconds(), past.is_live), (30, false));
        assert_eq!(past.end.to_string(), "2026-01-01T11:59:00Z");
    }

    #[test]
    fn invalid_ranges_are_rejected() {
        for query in [
            "since=yesterday",
            "since=0s",
            "since=9999d",
            "until=5m",
            "since=2027-01-01T00:00:00Z",
            "since=2026-01-01T11:00:00Z&until=2026-01-01T10:00:00Z",
        ] {
            let result = window(&format!("/timeline?{query}"), "2026-01-01T12:00:00Z");
            assert!(result.is_err(), "{query}");
        }
    }
}
