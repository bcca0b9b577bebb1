//! CORS headers with ingress-nginx's defaults. Unlike the Gateway API's filter, `*` is sent literally, so browsers
//! send no credentials from arbitrary origins.

use http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE,
    ACCESS_CONTROL_REQUEST_METHOD, ORIGIN, VARY,
};
use http::{HeaderMap, HeaderValue, Method, Request};
use rkube_api::ingress::nginx::Cors;

const METHODS: &str = "GET, PUT, POST, DELETE, PATCH, OPTIONS";
const HEADERS: &str = "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,\
                       Content-Type,Range,Authorization";
const MAX_AGE_SECONDS: u32 = 1_728_000;

/// Any other `OPTIONS` request is for the application, as in the discovery of WebDAV.
pub fn is_preflight<B>(request: &Request<B>) -> bool {
    request.method() == Method::OPTIONS
        && request.headers().contains_key(ACCESS_CONTROL_REQUEST_METHOD)
}

/// The CORS headers of the response; None if CORS is disabled or the request's origin is not allowed.
pub fn headers(cors: &Cors, request: &HeaderMap) -> Option<HeaderMap> {
    let origin = match &cors.origins {
        _ if !cors.is_enabled => return None,
        None => HeaderValue::from_static("*"),
        Some(allowed) => {
            let origin = request.get(ORIGIN)?;
            let text = origin.to_str().ok()?.to_ascii_lowercase();
            allowed.iter().any(|allowed| matches(allowed, &text)).then(|| origin.clone())?
        }
    };
    let or = |value: &Option<HeaderValue>, default| {
        value.clone().or(Some(HeaderValue::from_static(default)))
    };
    let credentials = cors.credentials.unwrap_or(true).then(|| HeaderValue::from_static("true"));
    let all = [
        (ACCESS_CONTROL_ALLOW_ORIGIN, Some(origin)),
        (ACCESS_CONTROL_ALLOW_CREDENTIALS, credentials),
        (ACCESS_CONTROL_ALLOW_METHODS, or(&cors.methods, METHODS)),
        (ACCESS_CONTROL_ALLOW_HEADERS, or(&cors.headers, HEADERS)),
        (ACCESS_CONTROL_EXPOSE_HEADERS, cors.exposed.clone()),
        (ACCESS_CONTROL_MAX_AGE, Some(cors.max_age.unwrap_or(MAX_AGE_SECONDS).into())),
    ];
    Some(all.into_iter().filter_map(|(name, value)| Some((name, value?))).collect())
}

/// Sets the result of [`headers`] in a response.
pub fn apply(cors: &Cors, headers: Option<HeaderMap>, response: &mut HeaderMap) {
    if cors.is_enabled && cors.origins.is_some() {
        response.append(VARY, ORIGIN.into());
    }
    response.extend(headers.unwrap_or_default());
}

fn matches(allowed: &str, origin: &str) -> bool {
    let Some((start, end)) = allowed.split_once('*') else { return allowed == origin };
    let label = origin.strip_prefix(start).and_then(|rest| rest.strip_suffix(end));
    label
        .is_some_and(|l| !l.is_empty() && l.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-'))
}
