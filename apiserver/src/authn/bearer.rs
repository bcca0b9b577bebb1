//! Bearer token authentication.
//!
//! A client certificate takes precedence. As in upstream, an invalid token is rejected even on paths that allow
//! anonymous requests.

use crate::authn::join_token;
use crate::authn::user_token::Credential;
use crate::authn::users::Users;
use crate::identity::Identity;
use crate::keyring::Keyring;
use crate::outbound::webhook_client::WebhookClient;
use crate::service_account;
use crate::storage::Storage;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::{HeaderMap, HeaderValue, header};
use jiff::Timestamp;
use rkube_api::ApiError;
use std::sync::Arc;

/// The WebSocket subprotocol prefix in which a browser passes a token, because it cannot set other headers.
const BEARER_SUBPROTOCOL_PREFIX: &str = "base64url.bearer.authorization.k8s.io.";

/// Removes the token from a request's headers, so that no later handler sees or logs it.
///
/// # Errors
///
/// If the credential is malformed.
pub fn take_token(headers: &mut HeaderMap) -> Result<Option<String>, ()> {
    if let Some(value) = headers.get(header::AUTHORIZATION) {
        let text = value.to_str().map_err(|_| ())?.trim();
        let (scheme, token) = text.split_once(' ').unwrap_or((text, ""));
        if scheme.eq_ignore_ascii_case("bearer") {
            let token = token.trim().to_owned();
            headers.remove(header::AUTHORIZATION);
            let _ = take_from_subprotocols(headers);
            // As in upstream, a bare `Bearer` counts as no token.
            return Ok(Some(token).filter(|t| !t.is_empty()));
        }
    }
    take_from_subprotocols(headers)
}

fn take_from_subprotocols(headers: &mut HeaderMap) -> Result<Option<String>, ()> {
    let values = headers.get_all(header::SEC_WEBSOCKET_PROTOCOL).into_iter();
    let words = values.filter_map(|v| v.to_str().ok()).flat_map(|v| v.split(',')).map(str::trim);
    let (tokens, rest): (Vec<&str>, Vec<&str>) =
        words.partition(|w| w.starts_with(BEARER_SUBPROTOCOL_PREFIX));
    let Some(encoded) = tokens.first().and_then(|t| t.strip_prefix(BEARER_SUBPROTOCOL_PREFIX))
    else {
        return Ok(None);
    };
    // Require exactly one token and at least one real subprotocol.
    if tokens.len() > 1 || rest.is_empty() {
        return Err(());
    }
    let bytes = URL_SAFE_NO_PAD.decode(encoded).map_err(|_| ())?;
    let token = String::from_utf8(bytes).map_err(|_| ())?;
    let rest = HeaderValue::from_str(&rest.join(",")).map_err(|_| ())?;
    headers.insert(header::SEC_WEBSOCKET_PROTOCOL, rest);
    Ok(Some(token))
}

/// Authenticates bearer tokens: those of service accounts and of `rkubectl user`, join tokens, and those of external providers.
pub struct Authenticator {
    /// The keys that verify service account tokens.
    pub keys: Keyring,
    /// The store, which has the objects that tokens are bound to.
    pub storage: Storage,
    /// The OIDC issuers and the token review webhook.
    pub users: Users,
    /// The client for calls to the OIDC issuers and the token review webhook.
    pub webhooks: Arc<WebhookClient>,
}

impl Authenticator {
    /// The user of a token, and the audiences for which it is valid. The reason for a failure goes to the log and to
    /// TokenReview callers, never to the client that presented the token.
    ///
    /// # Errors
    ///
    /// 503 if this member cannot do a linearizable read. The inner error is the reason why the token is invalid.
    pub async fn identify(
        &self,
        token: &str,
        audiences: &[String],
    ) -> Result<Result<(Identity, Vec<String>), String>, ApiError> {
        let keys = self.keys.now();
        let server_audiences = [keys.token_key.issuer().to_owned()];
        let issuer = &server_audiences[0];
        let audiences = if audiences.is_empty() { &server_audiences[..] } else { audiences };
        if let Some(claims) = keys.verify(token) {
            let now = Timestamp::now().as_second();
            let known = service_account::identify(
                token,
                &claims,
                issuer,
                audiences,
                &self.storage.view(),
                now,
            );
            if known.is_ok() {
                return Ok(known);
            }
            // The bound object may have just been created through another member.
            let view = self.storage.fresh_view().await?;
            return Ok(service_account::identify(token, &claims, issuer, audiences, &view, now));
        }
        if let Some(credential) = Credential::of(token) {
            // A linearizable read makes a revocation take effect on all members at once.
            let user = credential.identify(&self.storage.fresh_view().await?);
            let is_for_this_server = audiences.contains(issuer);
            return Ok(match user {
                Some(user) if is_for_this_server => Ok((user, server_audiences.to_vec())),
                _ => Err("the user's token was revoked or has expired".into()),
            });
        }
        // Never send a join token to a webhook, with or without the CA hash suffix.
        if !token.split(':').next().is_some_and(join_token::looks_like_token) {
            let user =
                Box::pin(self.users.identify(&self.webhooks, token, audiences, issuer)).await;
            return Ok(user.map_err(|error| format!("{error:#}")));
        }
        let view = if join_token::looks_like_token(token) && audiences.contains(issuer) {
            self.storage.fresh_view().await?
        } else {
            return Ok(Err("invalid bearer token".into()));
        };
        let bearer = join_token::bearer_of(&view, token, Timestamp::now());
        Ok(bearer
            .map(|identity| (identity, server_audiences.to_vec()))
            .ok_or("invalid bearer token".into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(list: &[(header::HeaderName, &'static str)]) -> HeaderMap {
        let list = list.iter().map(|(k, v)| (k.clone(), HeaderValue::from_static(v)));
        list.collect()
    }

    #[test]
    fn bearer_token_is_taken_from_the_authorization_header() {
        for (text, token) in [
            ("Bearer abc", Some("abc")),
            ("bearer  abc", Some("abc")),
            ("Bearer", None),
            ("Basic abc", None),
        ] {
            let mut headers = headers(&[(header::AUTHORIZATION, text)]);
            assert_eq!(take_token(&mut headers).unwrap().as_deref(), token, "{text}");
            assert_eq!(headers.is_empty(), text != "Basic abc", "{text}");
        }
    }

    #[test]
    fn bearer_token_is_taken_from_websocket_subprotocols() {
        let of = |text| headers(&[(header::SEC_WEBSOCKET_PROTOCOL, text)]);
        let mut good = of("base64url.bearer.authorization.k8s.io.YWJj, v4.channel.k8s.io");
        assert_eq!(take_token(&mut good).unwrap().as_deref(), Some("abc"));
        assert_eq!(good[header::SEC_WEBSOCKET_PROTOCOL], "v4.channel.k8s.io");
        for bad in [
            "base64url.bearer.authorization.k8s.io.YWJj",
            "base64url.bearer.authorization.k8s.io.!, v4.channel.k8s.io",
            "base64url.bearer.authorization.k8s.io.YQ, base64url.bearer.authorization.k8s.io.Yg, v4",
        ] {
            assert!(take_token(&mut of(bad)).is_err(), "{bad}");
        }
        assert_eq!(take_token(&mut of("v4.channel.k8s.io")), Ok(None));
    }
}
