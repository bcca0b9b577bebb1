//! Source ranges and basic authentication, and how they combine with external authentication.

use super::{Edits, Exchange, Step, reject};
use crate::client::is_in;
use crate::credentials::Credentials;
use crate::passwords::Verdict;
use http::header::{AUTHORIZATION, WWW_AUTHENTICATE};
use http::{StatusCode, request::Parts};
use rkube_api::ingress::nginx::BasicAuth;

impl Exchange<'_> {
    /// Returns one part of a Secret that an Ingress references, or a 503 response if it is missing.
    pub(super) fn credentials<T>(
        &self,
        ingress: usize,
        secret: Option<&String>,
        part: impl FnOnce(&Credentials) -> Option<&T>,
    ) -> Step<&T> {
        let name =
            secret.map(|name| (self.routing.table.ingresses[ingress].0.clone(), name.clone()));
        let found = name.and_then(|name| part(self.routing.certificates.credentials.get(&name)?));
        let why = "a Secret for access control is missing or invalid; see `rkubectl why`";
        found.ok_or_else(|| reject(StatusCode::SERVICE_UNAVAILABLE, why))
    }

    /// Whether the canary `ingress` has the same namespace and access control as the rule's main Ingress.
    pub(super) fn has_same_access(&self, ingress: usize) -> bool {
        let table = &self.routing.table;
        let is_neighbor = table.ingresses[ingress].0 == table.ingresses[self.route.ingress].0;
        is_neighbor && table.options[ingress].access == self.options.access
    }

    /// Applies the access control of an Ingress.
    pub(super) async fn check_access(
        &self,
        ingress: usize,
        head: &Parts,
        edits: &mut Edits,
    ) -> Step {
        let access = &self.routing.table.options[ingress].access;
        let forbidden = || reject(StatusCode::FORBIDDEN, "the client's address is not allowed");
        if is_in(&access.denied, self.client.ip) {
            return Err(forbidden());
        }
        // Drop client-supplied values even if the check that sets these headers is skipped.
        let trusted = access.basic.is_enabled.then_some(&AUTHORIZATION).into_iter();
        edits.request.extend(
            trusted.chain(&access.external.response_headers).map(|name| (name.clone(), None)),
        );
        let authenticates = !self.is_acme_challenge();
        let mut denial = None;
        // Returns the overall result as soon as one check determines it.
        let mut decides = |result: Step| match (result, access.satisfy_any) {
            (Ok(()), true) => Some(Ok(())),
            (Err(reply), false) => Some(Err(reply)),
            (result, _) => {
                denial = result.err();
                None
            }
        };
        if let Some(allowed) = &access.allowed
            && let Some(result) =
                decides(is_in(allowed, self.client.ip).then_some(()).ok_or_else(forbidden))
        {
            return result;
        }
        if access.basic.is_enabled
            && authenticates
            && let Some(result) = decides(self.check_password(ingress, &access.basic, head).await)
        {
            return result;
        }
        if let Some(url) = &access.external.url
            && authenticates
            && let Some(result) = decides(self.check_externally(ingress, url, head, edits).await)
        {
            return result;
        }
        denial.map_or(Ok(()), Err)
    }

    async fn check_password(&self, ingress: usize, basic: &BasicAuth, head: &Parts) -> Step {
        let users = self.credentials(ingress, basic.secret.as_ref(), |secret| {
            if basic.is_map { &secret.user_map } else { &secret.user_file }.as_ref()
        })?;
        if let Some(authorization) = head.headers.get(AUTHORIZATION) {
            match users.check(authorization).await {
                Verdict::Accepted => return Ok(()),
                Verdict::Overloaded => {
                    return Err(reject(
                        StatusCode::TOO_MANY_REQUESTS,
                        "too many passwords wait for their check",
                    ));
                }
                Verdict::Rejected => {}
            }
        }
        let mut reply = reject(StatusCode::UNAUTHORIZED, "authentication is required");
        let challenge = format!("Basic realm=\"{}\"", basic.realm).parse();
        reply.headers_mut().extend(challenge.map(|challenge| (WWW_AUTHENTICATE, challenge)));
        Err(reply)
    }
}
