//! When and by whom a command was requested. The stamp is replicated with its command, so all members record the same.

use std::time::{SystemTime, UNIX_EPOCH};

/// A time in microseconds since 1970.
pub type Micros = i64;

/// The journal replaces a stamp's time by the local time if it is further ahead of this member's clock.
pub(crate) const MAX_CLOCK_SKEW: Micros = 60_000_000;

/// The time and the author of a command.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stamp {
    /// By the clock of the member that received the request.
    pub time: Micros,
    pub author: Author,
}

impl Stamp {
    /// Creates a stamp with the current time.
    pub fn now(author: Author) -> Self {
        Self { time: now(), author }
    }
}

/// Who requested a write, and how.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Author {
    /// The user that the request was authorized as.
    pub user: String,
    /// The authenticated user if they impersonated `user`, otherwise empty.
    pub impersonator: String,
    /// The field manager, or else the product in the `User-Agent`. The client chooses it freely.
    pub client: String,
    /// The request's verb, such as `patch`.
    pub verb: String,
    /// The request's subresource, such as `status`, or empty.
    pub subresource: String,
}

pub(crate) fn now() -> Micros {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_micros() as Micros)
}
