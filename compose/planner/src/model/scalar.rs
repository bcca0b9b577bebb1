//! Scalars that `docker compose config` writes as text.

use serde::de::Error;
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use std::str::FromStr;
use std::time::Duration;

/// A number, which may be written as a string. Sizes are in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Number<T>(pub T);

impl<'de, T: FromStr> Deserialize<'de> for Number<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = match Value::deserialize(deserializer)? {
            Value::String(text) => text,
            other => other.to_string(),
        };
        text.parse().map(Number).map_err(|_| D::Error::custom(format!("invalid number {text:?}")))
    }
}

/// A duration in Go's syntax, such as `1m30s`.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Interval(pub Duration);

impl<'de> Deserialize<'de> for Interval {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let nanos = rkube_api::duration::parse(&text).and_then(|nanos| u64::try_from(nanos).ok());
        let nanos = nanos.ok_or_else(|| D::Error::custom(format!("invalid duration {text:?}")))?;
        Ok(Interval(Duration::from_nanos(nanos)))
    }
}

impl Interval {
    /// The duration in seconds, rounded up to fit a field of Kubernetes.
    pub fn seconds(self) -> i32 {
        i32::try_from(self.0.as_nanos().div_ceil(1_000_000_000)).unwrap_or(i32::MAX)
    }
}

/// Reads a file mode, which is written as a string of octal digits.
pub(super) fn file_mode<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u32>, D::Error> {
    let text = String::deserialize(from)?;
    let mode = u32::from_str_radix(&text, 8).ok().filter(|mode| *mode <= 0o777);
    mode.map(Some).ok_or_else(|| D::Error::custom(format!("invalid file mode {text:?}")))
}
