//! The flags that limit the history of changes.

use clap::Args;
use rkube_api::duration::parse_with_days;
use rkube_api::quantity::Quantity;
use std::time::Duration;

const HEADING: &str = "History";
/// Below this size, the database's fixed overhead would exceed the limit.
const MIN_SIZE: i64 = 128 << 20;

/// The retention of the history.
#[derive(Clone, Debug, Args)]
pub struct HistoryLimits {
    /// Time for which this member keeps the history of changes, such as 12h or 30d; 0 disables and
    /// deletes the history
    #[arg(long, env = "RKUBE_HISTORY_MAX_AGE", value_name = "DURATION", default_value = "7d")]
    #[arg(help_heading = HEADING, value_parser = parse_age)]
    pub history_max_age: Duration,
    /// Disk space for this member's history of changes, at least 128Mi; the oldest changes are
    /// removed first
    #[arg(long, env = "RKUBE_HISTORY_MAX_SIZE", value_name = "SIZE", default_value = "512Mi")]
    #[arg(help_heading = HEADING, value_parser = parse_size)]
    pub history_max_size: u64,
}

impl HistoryLimits {
    /// The flags that pass these limits to a server.
    pub fn flags(&self) -> [String; 2] {
        [
            format!("--history-max-age={}ms", self.history_max_age.as_millis()),
            format!("--history-max-size={}", self.history_max_size),
        ]
    }
}

fn parse_age(text: &str) -> Result<Duration, String> {
    parse_with_days(text).ok_or_else(|| "expected a duration such as 90m, 12h or 7d, or 0".into())
}

fn parse_size(text: &str) -> Result<u64, String> {
    match Quantity::parse(text).map(|size| size.value()) {
        Ok(bytes @ MIN_SIZE..) => Ok(bytes as u64),
        Ok(_) => Err("must be at least 128Mi; --history-max-age 0 disables the history".into()),
        Err(_) => Err("expected a size such as 512Mi or 2Gi".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_parsed_with_their_units() {
        let hours = |text| parse_age(text).ok().map(|age| age.as_secs() / 3600);
        assert_eq!(["7d", "1.5d", "1d12h", "12h", "0"].map(hours), [168, 36, 36, 12, 0].map(Some));
        assert_eq!(["7", "d", "-1d", "1h1d", ""].map(hours), [None; 5]);
        assert_eq!(parse_size("1Gi"), Ok(1 << 30));
        for text in ["512", "0", "-1Gi", "512m", "large"] {
            assert!(parse_size(text).is_err(), "{text}");
        }
    }
}
