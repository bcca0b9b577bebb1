//! External authentication: a subrequest without a body, whose status allows or denies the request.

use super::{Edits, Exchange, Step, redirect, reject};
use crate::body::{AnyError, ResponseBody, Upload};
use crate::connect::connect_by_name;
use crate::forward::{Delivery, forward};
use crate::headers;
use crate::routing::Running;
use crate::service::{Reply, empty};
use http::header::{
    CONTENT_LENGTH, HOST, LOCATION, SET_COOKIE, TRANSFER_ENCODING, WWW_AUTHENTICATE,
};
use http::{HeaderName, Request, StatusCode, Uri, request::Parts};
use rkube_api::ingress::nginx::{AuthUrl, ExternalAuth};
use rkube_api::uri::escape;
use std::time::Duration;

/// The timeout for the authentication service's response.
const AUTH_TIMEOUT: Duration = Duration::from_secs(60);

impl Exchange<'_> {
    pub(super) async fn check_externally(
        &self,
        ingress: usize,
        url: &AuthUrl,
        head: &Parts,
        edits: &mut Edits,
    ) -> Step {
        let auth = &self.routing.table.options[ingress].access.external;
        let failed = |error: &dyn std::fmt::Display| {
            let (namespace, name) = &self.routing.table.ingresses[ingress];
            tracing::warn!(%error, namespace, name, "external authentication of an Ingress failed");
            reject(StatusCode::INTERNAL_SERVER_ERROR, "the authentication service failed")
        };
        let response = self.subrequest(ingress, url, auth, head, edits);
        let response = tokio::time::timeout(AUTH_TIMEOUT, response).await;
        let response = response.map_err(|error| failed(&error))?.map_err(|error| failed(&error))?;
        if !response.status().is_success()
            && self.routing.table.options[ingress].extensions.relays_denials
        {
            return Err(Box::new(self.relayed(ingress, response)));
        }
        let (response, _) = response.into_parts();
        let all =
            |name: &HeaderName| Vec::from_iter(response.headers.get_all(name).iter().cloned());
        let mut reply = match response.status {
            status if status.is_success() => {
                for name in &auth.response_headers {
                    edits
                        .request
                        .extend(all(name).into_iter().map(|value| (name.clone(), Some(value))));
                }
                edits
                    .cookies
                    .extend(all(&SET_COOKIE).into_iter().map(|c| (c, auth.always_set_cookie)));
                return Ok(());
            }
            StatusCode::UNAUTHORIZED => match self.signin_url(auth) {
                Some(url) => redirect(StatusCode::FOUND, &url),
                None => reject(response.status, "authentication is required"),
            },
            StatusCode::FORBIDDEN => reject(response.status, "access is denied"),
            status => return Err(failed(&format!("unexpected status {status}"))),
        };
        for name in [WWW_AUTHENTICATE, SET_COOKIE] {
            all(&name).into_iter().for_each(|value| _ = reply.headers_mut().append(&name, value));
        }
        Err(reply)
    }

    /// The response of the authentication service for the client. That of a server outside the Ingress's namespace loses
    /// its body and most headers, or the annotation would reveal the pages of any server that the node can reach.
    fn relayed(&self, ingress: usize, response: Reply) -> Reply {
        let table = &self.routing.table;
        let is_own = table.auth_backends.get(&ingress).is_some_and(|backend| {
            self.routing.running[*backend].upstream.exists
                && table.backends[*backend].namespace() == Some(&table.ingresses[ingress].0)
        });
        let (mut head, body) = response.into_parts();
        if is_own {
            headers::prepare_response(&mut head);
            return Reply::from_parts(head, body);
        }
        let mut reply = empty(head.status);
        for name in [LOCATION, SET_COOKIE, WWW_AUTHENTICATE] {
            for value in head.headers.get_all(&name) {
                reply.headers_mut().append(&name, value.clone());
            }
        }
        reply
    }

    /// The sign-in page, with the request's URL as a parameter unless the annotation has that parameter.
    fn signin_url(&self, auth: &ExternalAuth) -> Option<String> {
        let page = auth.signin.as_ref()?;
        let parameter = auth.signin_parameter.as_deref().unwrap_or("rd");
        let url = page.expand(&self.variables, &[]);
        if ['?', '&'].iter().any(|start| page.as_str().contains(&format!("{start}{parameter}="))) {
            return Some(url);
        }
        let separator = if url.contains('?') { '&' } else { '?' };
        Some(format!("{url}{separator}{parameter}={}", escape(&self.variables.url())))
    }

    async fn subrequest(
        &self,
        ingress: usize,
        url: &AuthUrl,
        auth: &ExternalAuth,
        original: &Parts,
        edits: &Edits,
    ) -> Result<Reply, AnyError> {
        let (mut head, ()) = Request::new(()).into_parts();
        head.method = auth.method.clone();
        head.headers = original.headers.clone();
        head.uri = url.path.expand(&self.variables, &[]).parse()?;
        headers::prepare_request(&mut head, self.client, None);
        let host = url.host.as_deref().unwrap_or(self.variables.host);
        let request_uri = self.variables.request_uri;
        let redirect = auth.request_redirect.as_ref().map(|t| t.expand(&self.variables, &[]));
        let mut set =
            vec![(HOST, Some(host.parse()?)), (CONTENT_LENGTH, None), (TRANSFER_ENCODING, None)];
        set.extend(edits.certificate.iter().cloned());
        for (name, value) in [
            ("x-scheme", self.client.scheme()),
            ("x-sent-from", "nginx-ingress-controller"),
            ("x-original-url", self.variables.url().as_str()),
            ("x-original-uri", request_uri),
            ("x-original-method", original.method.as_str()),
            ("x-forwarded-uri", request_uri),
            ("x-forwarded-method", original.method.as_str()),
            ("x-auth-request-redirect", redirect.as_deref().unwrap_or(request_uri)),
        ] {
            set.push((HeaderName::from_static(name), Some(value.parse()?)));
        }
        headers::replace(&mut head.headers, set);

        let backend = self.auth_backend(ingress, url, &mut head.uri)?;
        let request = Request::from_parts(head, Upload::none());
        let Some(running) = backend else {
            let mut sender = connect_by_name(host, url.port, url.is_secure).await?;
            let response = sender.send(request).await.map_err(|error| error.into_error())?;
            return Ok(response.map(|_| ResponseBody::Whole(None)));
        };
        let mut delivery = Delivery::new(self.client.ip);
        let response = forward(&self.connection.core.pool, running, &mut delivery, request).await;
        Ok(response.map_err(|failure| format!("{failure:?}"))?)
    }

    /// The Service that the URL names, or the backend of the Ingress that serves the URL. None for other URLs.
    fn auth_backend(
        &self,
        ingress: usize,
        url: &AuthUrl,
        uri: &mut Uri,
    ) -> Result<Option<&Running>, AnyError> {
        let routing = self.routing;
        let table = &self.routing.table;
        let service = table.auth_backends.get(&ingress).map(|backend| &routing.running[*backend]);
        if let Some(service) = service.filter(|service| service.upstream.exists) {
            return Ok(Some(service));
        }
        // The request's own host is never resolved, because the client chooses it.
        let host = url.host.as_deref().unwrap_or(self.variables.host);
        if url.host.is_some() && !(table.lists_host(host) && [80, 443].contains(&url.port)) {
            return Ok(None);
        }
        let (_, route) = table.find(host, uri.path()).ok_or("no Ingress serves auth-url")?;
        let options = &*table.options[route.ingress];
        // Otherwise the protected application could itself return the 200 that admits the client.
        let backend = if options.access.restricts() { None } else { route.backend };
        let backend =
            backend.ok_or("the Ingress that serves auth-url must not have access control")?;
        if let Some(rule) = route.annotated.map(|index| &table.annotated[index]) {
            let exchange = Exchange { route, rule, options, ..*self };
            let rewritten = exchange.rewritten(uri).and_then(|uri| exchange.substituted(uri));
            *uri = rewritten.map_err(|_| "failed to rewrite auth-url")?;
        }
        Ok(Some(&routing.running[backend]))
    }
}
