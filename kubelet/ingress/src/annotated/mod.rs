//! Serves requests for rules with the annotations of ingress-nginx, and with rkube's extensions of them.
//!
//! The steps run in nginx's order: client certificate, redirects and CORS preflight, limits, access control, and then
//! the rewrite and endpoint selection. A step that ends the request returns its response as the error.

mod access;
mod balancing;
mod client_auth;
mod compression;
mod cors;
mod external_auth;
mod limits;
mod transfer;

pub use limits::Limiter;

use crate::body::Upload;
use crate::client::Client;
use crate::forward::Delivery;
use crate::headers;
use crate::routing::{Routing, Running};
use crate::rules::AnnotatedRule;
use crate::service::{ClientConnection, Reply, blocked, empty, set_target, text_reply};
use crate::table::Route;
use http::header::{
    CONTENT_LENGTH, HOST, LOCATION, RETRY_AFTER, SET_COOKIE, STRICT_TRANSPORT_SECURITY,
};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode, Uri, request::Parts};
use rkube_api::extensions::acme::CHALLENGE_PATH;
use rkube_api::ingress::nginx::{Options, Template, Variables};
use rkube_api::ingress::{canonical, has_dot_segment};
use transfer::Progress;

const FORWARDED_PREFIX: HeaderName = HeaderName::from_static("x-forwarded-prefix");

/// The result of a step: its value, or the response that ends the request.
type Step<T = ()> = Result<T, Box<Reply>>;

/// A request and the rule that it matched.
struct Exchange<'a> {
    connection: &'a ClientConnection,
    routing: &'a Routing,
    route: Route,
    rule: &'a AnnotatedRule,
    options: &'a Options,
    client: &'a Client,
    variables: Variables<'a>,
}

/// The changes that the steps make to the request and the response.
#[derive(Default)]
struct Edits {
    /// Request headers that the proxy sets or, without a value, removes. The client's values are always dropped.
    request: Vec<(HeaderName, Option<HeaderValue>)>,
    /// The headers that describe the client certificate, for the authentication service and the application.
    certificate: Vec<(HeaderName, Option<HeaderValue>)>,
    /// Cookies from the authentication service, each with a flag for whether error responses get it too.
    cookies: Vec<(HeaderValue, bool)>,
}

/// Responds to a request whose route has this annotated rule.
pub async fn serve(
    connection: &ClientConnection,
    routing: &Routing,
    (route, rule): (Route, &AnnotatedRule),
    client: &Client,
    mut request: Request<Upload>,
) -> Reply {
    let uri = request.uri().clone();
    let authority = client.host.to_str().unwrap_or_default();
    let variables = Variables {
        scheme: client.scheme(),
        host: &headers::name(authority),
        authority,
        request_uri: uri.path_and_query().map_or("/", |target| target.as_str()),
        client: client.ip,
    };
    let options = &*routing.table.options[route.ingress];
    let exchange = Exchange { connection, routing, route, rule, options, client, variables };
    let cors = cors::headers(&options.cors, request.headers());
    let is_preflight = cors.is_some() && cors::is_preflight(&request);
    let accepts_gzip = options.extensions.compresses && compression::is_accepted(&request);
    let has_gzip_tag =
        options.extensions.compresses && compression::restore_tags(request.headers_mut());
    let mut reply = exchange.run(request, is_preflight).await.unwrap_or_else(|reply| *reply);
    cors::apply(&options.cors, cors, reply.headers_mut());
    exchange.edit_response(reply.headers_mut());
    if !options.extensions.compresses {
        return reply;
    }
    if has_gzip_tag && reply.status() == StatusCode::NOT_MODIFIED {
        compression::mark_tag(reply.headers_mut());
        return reply;
    }
    compression::apply(reply, accepts_gzip, routing.site(Some(route.ingress)))
}

impl Exchange<'_> {
    async fn run(&self, request: Request<Upload>, is_preflight: bool) -> Step<Reply> {
        let (mut head, body) = request.into_parts();
        let mut edits = Edits::default();
        self.check_host()?;
        self.check_certificate(&mut edits)?;
        self.check_redirects(&head.headers)?;
        self.check_url_redirects(&head.method)?;
        if is_preflight {
            return Ok(empty(StatusCode::NO_CONTENT));
        }
        let name = &self.routing.table.ingresses[self.route.ingress];
        let permit = self.connection.core.limiter.admit(name, self.client.ip, &self.options.limits);
        let permit =
            permit.ok_or_else(|| reject(StatusCode::SERVICE_UNAVAILABLE, "rate limit exceeded"))?;
        self.check_rate()?;
        self.check_size(&head.headers)?;
        self.check_access(self.route.ingress, &head, &mut edits).await?;
        let route = self.choose_route(&head.headers);
        let running = &self.routing.running[route.backend.ok_or_else(blocked)?];
        if !self.has_same_access(route.ingress) {
            self.check_access(route.ingress, &head, &mut edits).await?;
        }
        head.uri = self.substituted(self.rewritten(&head.uri)?)?;
        let Options { upstream_host, forwarded_prefix, .. } = self.options;
        for (name, template) in [(HOST, upstream_host), (FORWARDED_PREFIX, forwarded_prefix)] {
            let text = template.as_ref().map(|template| self.expand(template, self.path()));
            edits.request.extend(text.map(|text| (name, text.parse().ok())));
        }
        let reply = self.deliver(running, Request::from_parts(head, body), edits).await?;
        Ok(reply.map(|body| transfer::download(body, self.options.timeouts.read, permit)))
    }

    /// Forwards an admitted request, and adds the cookies to its response.
    async fn deliver(
        &self,
        running: &Running,
        request: Request<Upload>,
        edits: Edits,
    ) -> Step<Reply> {
        let pinned = self.pinned_endpoint(request.headers(), running);
        let connect_timeout = self.options.timeouts.connect;
        let mut delivery =
            Delivery { endpoint: pinned, connect_timeout, ..Delivery::new(self.client.ip) };
        let progress = Progress::default();
        let edit = |head: &mut Parts, body: &mut Upload| {
            let own = &self.options.extensions.request_headers;
            body.reserved = edits.request.iter().chain(own).map(|(name, _)| name.clone()).collect();
            headers::replace(&mut head.headers, edits.request);
            headers::replace(&mut head.headers, own.clone());
            headers::replace(&mut head.headers, edits.certificate);
            progress.observe(body, self.options.max_body_size);
            Ok(())
        };
        let reply = self.connection.pass(running, self.client, &mut delivery, request, edit);
        let mut reply = progress.limit(reply, self.options.timeouts).await?;

        let is_error = reply.status().as_u16() >= 400;
        let cookies = edits.cookies.into_iter().filter(|(_, always)| *always || !is_error);
        let affinity = delivery.endpoint.filter(|used| pinned != Some(*used));
        let affinity = affinity.and_then(|used| self.cookie(used));
        for cookie in cookies.map(|(cookie, _)| cookie).chain(affinity) {
            reply.headers_mut().append(SET_COOKIE, cookie);
        }
        Ok(reply)
    }

    fn edit_response(&self, headers: &mut HeaderMap) {
        for (name, value) in &self.options.extensions.response_headers {
            match value {
                // RFC 6797 forbids this header without TLS.
                Some(_) if name == STRICT_TRANSPORT_SECURITY && !self.client.is_secure => {}
                Some(value) => _ = headers.insert(name, value.clone()),
                None => _ = headers.remove(name),
            }
        }
    }

    /// The request's path before any rewrite.
    fn path(&self) -> &str {
        self.variables.path_and_query().0
    }

    /// Expands a template with the groups that the rule's expression captures in a path.
    fn expand(&self, template: &Template, path: &str) -> String {
        let path = canonical(path);
        let groups = self.rule.pattern.as_ref().and_then(|pattern| pattern.groups(&path));
        template.expand(&self.variables, &groups.unwrap_or_default())
    }

    /// Validates the host, because it becomes part of URLs. With a host such as `a.example:1/public?`, the
    /// authentication service would authorize a different URL than the requested one.
    fn check_host(&self) -> Step {
        let is_allowed = |byte: &u8| byte.is_ascii_alphanumeric() || b"-._:[]".contains(byte);
        let is_valid = self.client.host.as_bytes().iter().all(is_allowed);
        is_valid
            .then_some(())
            .ok_or_else(|| reject(StatusCode::BAD_REQUEST, "the Host header is invalid"))
    }

    /// Whether the rule serves ACME's HTTP-01 challenges, which need neither HTTPS nor authentication.
    fn is_acme_challenge(&self) -> bool {
        self.rule.path.starts_with(CHALLENGE_PATH)
            && self.variables.request_uri.starts_with(CHALLENGE_PATH)
    }

    fn check_redirects(&self, headers: &HeaderMap) -> Step {
        let redirects = &self.options.redirects;
        let (namespace, _) = &self.routing.table.ingresses[self.route.ingress];
        // Behind another proxy that ends TLS, a redirect would loop. A client that forges the header exposes only itself.
        let is_secure = self.client.is_secure || crate::client::reports_tls(headers) == Some(true);
        let needs_https = redirects.force_https
            || redirects.to_https
                && self.routing.table.has_certificate(self.variables.host, namespace);
        if needs_https && !is_secure && !self.is_acme_challenge() {
            return Err(self.redirect_to_https());
        }
        let app_root = redirects
            .app_root
            .as_ref()
            .filter(|root| canonical(self.path()) == "/" && root.as_str() != "/");
        if let Some(root) = app_root {
            let Variables { scheme, authority, .. } = self.variables;
            let root = root.expand(&self.variables, &[]);
            return Err(redirect(StatusCode::FOUND, &format!("{scheme}://{authority}{root}")));
        }
        let Some((target, status)) = redirects.of_all_requests() else { return Ok(()) };
        Err(redirect(status, &self.expand(target, self.path())))
    }

    /// Applies `rkube.dev/redirects`. Only the statuses 307 and 308 make a client repeat another method than `GET`.
    fn check_url_redirects(&self, method: &Method) -> Step {
        for substitution in &self.options.extensions.redirects {
            let url = self.variables.url();
            let Some(target) = substitution.apply(&url).filter(|target| *target != url) else {
                continue;
            };
            let status = match (substitution.permanent, method == Method::GET) {
                (true, true) => StatusCode::MOVED_PERMANENTLY,
                (true, false) => StatusCode::PERMANENT_REDIRECT,
                (false, true) => StatusCode::FOUND,
                (false, false) => StatusCode::TEMPORARY_REDIRECT,
            };
            return Err(redirect(status, &target));
        }
        Ok(())
    }

    fn check_rate(&self) -> Step {
        let Some(limit) = self.options.extensions.rate_limit else { return Ok(()) };
        let name = &self.routing.table.ingresses[self.route.ingress];
        self.connection.core.limiter.take_token(name, self.client.ip, limit).map_err(|delay| {
            let mut reply = reject(StatusCode::TOO_MANY_REQUESTS, "rate limit exceeded");
            let seconds = delay.as_secs() + u64::from(delay.subsec_nanos() > 0);
            reply.headers_mut().insert(RETRY_AFTER, seconds.into());
            reply
        })
    }

    fn redirect_to_https(&self) -> Box<Reply> {
        let addressed =
            self.variables.authority.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
        let port = self.routing.https_port_for(self.connection.socket, addressed.unwrap_or(80));
        let port = port.filter(|port| *port != 443);
        let port = port.map(|port| format!(":{port}")).unwrap_or_default();
        let Variables { host, request_uri, .. } = self.variables;
        redirect(StatusCode::PERMANENT_REDIRECT, &format!("https://{host}{port}{request_uri}"))
    }

    fn check_size(&self, headers: &HeaderMap) -> Step {
        let length: Option<u64> =
            headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
        match length.zip(self.options.max_body_size) {
            Some((length, max)) if length > max => Err(transfer::too_large()),
            _ => Ok(()),
        }
    }

    /// The request's URI after `rewrite-target`.
    fn rewritten(&self, uri: &Uri) -> Step<Uri> {
        if self.rule.pattern.is_none() {
            return Ok(uri.clone());
        }
        let Some(template) = self.options.rewrite_of(&self.rule.path) else {
            return Ok(uri.clone());
        };
        let mut target = self.expand(template, uri.path());
        // As in nginx, a target that ends with `?` drops the request's query.
        if template.as_str().ends_with('?') {
            target.pop();
        } else if let Some(query) = uri.query() {
            target = format!("{target}{}{query}", if target.contains('?') { '&' } else { '?' });
        }
        if template.is_url() {
            return Err(redirect(StatusCode::FOUND, &target));
        }
        with_target(uri.clone(), target)
    }

    /// A URI after `rkube.dev/rewrites`.
    fn substituted(&self, mut uri: Uri) -> Step<Uri> {
        for substitution in &self.options.extensions.rewrites {
            let Some(mut target) = substitution.apply(uri.path()) else { continue };
            target.extend(uri.query().into_iter().flat_map(|query| ["?", query]));
            uri = with_target(uri, target)?;
        }
        Ok(uri)
    }
}

/// A URI with a rewritten path and query.
fn with_target(mut uri: Uri, mut target: String) -> Step<Uri> {
    if !target.starts_with('/') {
        target.insert(0, '/');
    }
    // With the path `/app(.*)` and the target `/static/$1`, a request for `/app../x` would leave `/static`.
    if has_dot_segment(target.split('?').next().unwrap_or_default()) {
        return Err(reject(StatusCode::BAD_REQUEST, "the rewritten path has a dot segment"));
    }
    set_target(&mut uri, target)
        .map_err(|_| reject(StatusCode::URI_TOO_LONG, "the rewritten path is too long"))?;
    Ok(uri)
}

fn reject(status: StatusCode, text: &str) -> Box<Reply> {
    Box::new(text_reply(status, text))
}

fn redirect(status: StatusCode, location: &str) -> Box<Reply> {
    let mut reply = empty(status);
    reply.headers_mut().extend(location.parse().map(|location| (LOCATION, location)));
    Box::new(reply)
}
