//! Logging in. A link carries a single-use code, which the browser exchanges for the token of a session.
//!
//! The token is kept in the origin's storage and sent in the first message of each WebSocket. It is not a cookie,
//! because browsers send cookies to every port of a host, and workloads are served on other ports of localhost.

use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::rand::SystemRandom;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Deserialize;
use std::collections::HashMap;
use std::time::{Duration, SystemTime};

pub const LINK_LIFETIME: Duration = Duration::from_secs(10 * 60);
const SESSION_LIFETIME: Duration = Duration::from_secs(12 * 60 * 60);

/// The first message of a WebSocket.
#[derive(Default, Deserialize)]
pub struct Credentials {
    code: Option<String>,
    token: Option<String>,
}

#[derive(Debug, PartialEq)]
pub struct Session {
    pub token: String,
    pub expires: SystemTime,
}

/// Secrets are looked up by their digest, so that the time of a lookup reveals nothing about them. Times are those of
/// the wall clock, which also advances while a laptop sleeps.
#[derive(Default)]
pub struct Logins {
    /// Only the latest link is valid.
    link: Option<Link>,
    sessions: HashMap<Vec<u8>, SystemTime>,
}

struct Link {
    digest: Vec<u8>,
    expires: SystemTime,
    is_for_owner: bool,
}

impl Logins {
    /// Returns the code of a new link. With `is_for_owner`, only a process of the user who runs the console can use it.
    pub fn new_code(&mut self, is_for_owner: bool, now: SystemTime) -> String {
        let code = secret();
        self.link = Some(Link { digest: hash(&code), expires: now + LINK_LIFETIME, is_for_owner });
        code
    }

    /// Starts or continues a session. The error is a message for the user.
    pub fn authenticate(
        &mut self,
        credentials: Credentials,
        is_from_owner: impl FnOnce() -> bool,
        now: SystemTime,
    ) -> Result<Session, &'static str> {
        self.sessions.retain(|_, expires| now < *expires);
        let digest = credentials.code.as_deref().map(hash);
        let link = self.link.as_ref();
        let link = link.filter(|link| now < link.expires && digest.as_ref() == Some(&link.digest));
        let rejection = match link {
            Some(link) if link.is_for_owner && !is_from_owner() => {
                "This link works only in a browser of the user who started the console."
            }
            Some(_) => {
                let session = Session { token: secret(), expires: now + SESSION_LIFETIME };
                self.link = None;
                self.sessions.insert(hash(&session.token), session.expires);
                return Ok(session);
            }
            None if credentials.code.is_some() => "This link was already used or has expired.",
            None if credentials.token.is_some() => "The session has ended.",
            None => "This browser is not logged in.",
        };
        let session =
            |token: String| Some(Session { expires: *self.sessions.get(&hash(&token))?, token });
        credentials.token.and_then(session).ok_or(rejection)
    }
}

fn secret() -> String {
    let bytes = aws_lc_rs::rand::generate::<[u8; 24]>(&SystemRandom::new());
    URL_SAFE_NO_PAD.encode(bytes.expect("the system provides random numbers").expose())
}

fn hash(secret: &str) -> Vec<u8> {
    digest(&SHA256, secret.as_bytes()).as_ref().to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: SystemTime = SystemTime::UNIX_EPOCH;

    fn code(code: &str) -> Credentials {
        Credentials { code: Some(code.into()), token: None }
    }

    fn token(token: &str) -> Credentials {
        Credentials { code: None, token: Some(token.into()) }
    }

    #[test]
    fn link_starts_one_session_that_expires() {
        let mut logins = Logins::default();
        let link = logins.new_code(false, START);
        let mut authenticate = |credentials, now| logins.authenticate(credentials, || false, now);
        for wrong in [Credentials::default(), code(""), token(""), token(&link)] {
            assert!(authenticate(wrong, START).is_err());
        }
        let session = authenticate(code(&link), START).unwrap();
        assert!(authenticate(code(&link), START).unwrap_err().contains("already used"));
        assert!(authenticate(code(&session.token), START).is_err());
        // The browser that used the link can open it again.
        let both = Credentials { code: Some(link), token: Some(session.token.clone()) };
        assert_eq!(authenticate(both, START + LINK_LIFETIME).as_ref(), Ok(&session));
        assert!(authenticate(token(&session.token), START + SESSION_LIFETIME).is_err());
    }

    #[test]
    fn link_expires_and_is_replaced_by_the_next() {
        let mut logins = Logins::default();
        let first = logins.new_code(false, START);
        let second = logins.new_code(false, START);
        assert!(logins.authenticate(code(&first), || true, START).is_err());
        assert!(logins.authenticate(code(&second), || true, START + LINK_LIFETIME).is_err());
    }

    #[test]
    fn another_user_cannot_use_up_the_owners_link() {
        let mut logins = Logins::default();
        let link = logins.new_code(true, START);
        assert!(logins.authenticate(code(&link), || false, START).is_err());
        assert!(logins.authenticate(code(&link), || true, START).is_ok());
    }
}
