//! The `--at` flag, and requests to the history API.

use crate::client::Http;
use crate::context::Context;
use crate::error::{Error, Result};
use jiff::{SignedDuration, Timestamp};
use rkube_wire::history;
use serde::de::DeserializeOwned;
use std::str::FromStr;

/// A time on the command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Time {
    Ago(SignedDuration),
    Absolute(Timestamp),
}

impl FromStr for Time {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let absolute = text.parse().ok().map(Time::Absolute);
        absolute.or_else(|| parse_age(text).map(Time::Ago)).ok_or(
            "expected a duration such as 10m, 1h30m or 2d, or an RFC 3339 time such as 2026-01-02T15:04:05Z",
        )
    }
}

fn parse_age(text: &str) -> Option<SignedDuration> {
    rkube_api::duration::parse_with_days(text)?.try_into().ok()
}

impl Time {
    pub fn resolve(self, now: Timestamp) -> Timestamp {
        match self {
            Time::Ago(age) => now.checked_sub(age).unwrap_or(Timestamp::MIN),
            Time::Absolute(time) => time,
        }
    }
}

/// The flag of commands that can read the past.
#[derive(clap::Args, Clone, Debug, Default)]
pub struct AtFlag {
    /// Earlier time whose state to show: a duration such as 10m or 2d, or an RFC 3339 time
    #[arg(long, value_name = "TIME")]
    at: Option<Time>,
}

impl AtFlag {
    pub fn is_set(&self) -> bool {
        self.at.is_some()
    }

    /// Returns a context that reads the state at the flag's time and computes ages from it. `None` without the flag.
    pub async fn context(&self, ctx: &Context) -> Result<Option<Context>> {
        let Some(time) = self.at.map(|at| at.resolve(ctx.now())) else { return Ok(None) };
        let prefix = history::at_prefix(time);
        // Otherwise a server without history would seem to have had no objects.
        get::<serde_json::Value>(ctx, &format!("{prefix}/api")).await?;
        Ok(Some(ctx.with_path_prefix(&prefix).await?.at(time)))
    }
}

/// Sends a request to the history API.
pub async fn get<T: DeserializeOwned>(ctx: &Context, path: &str) -> Result<T> {
    get_from(ctx.http().await?, path).await
}

/// Like [`get`], with a client.
pub async fn get_from<T: DeserializeOwned>(http: &Http, path: &str) -> Result<T> {
    http.get_typed(path).await.map_err(|error| match error.status() {
        // A server that does not know the path responds with plain text, or checks it as a non-resource URL.
        Some(status)
            if status.code == 404 && !status.is_status_object
                || status.code == 403 && status.message.contains("cannot get path") =>
        {
            no_history()
        }
        _ if error.is_unknown_path() && error.unprefixed().contains("could not find") => {
            no_history()
        }
        _ => error,
    })
}

fn no_history() -> Error {
    Error::msg("the server keeps no history, because it is not rkube")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_durations_or_rfc_3339() {
        let now: Timestamp = "2026-01-10T12:00:00Z".parse().unwrap();
        let resolved = |text: &str| Some(text.parse::<Time>().ok()?.resolve(now).to_string());
        assert_eq!(resolved("10m").unwrap(), "2026-01-10T11:50:00Z");
        assert_eq!(resolved("2d").unwrap(), "2026-01-08T12:00:00Z");
        assert_eq!(resolved("1.5d"), resolved("1d12h"));
        assert_eq!(resolved("1d12h").unwrap(), "2026-01-09T00:00:00Z");
        assert_eq!(resolved("2026-01-02T15:04:05+01:00").unwrap(), "2026-01-02T14:04:05Z");
        for invalid in ["", "10", "-5m", "d", "yesterday", "2026-01-02", "2026-01-02T15:04:05"] {
            assert_eq!(resolved(invalid), None, "{invalid}");
        }
    }
}
