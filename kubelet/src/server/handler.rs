//! What the handlers of all routes share: the server's state, query parameters and responses.

use crate::context::Context;
use crate::pod::worker::WorkerMessage;
use crate::usage::Rates;
use crate::usage::day::Day;
use bytes::Bytes;
use futures::stream::BoxStream;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Full, Limited, StreamBody, combinators::UnsyncBoxBody};
use hyper::body::{Frame, Incoming};
use percent_encoding::percent_decode_str;
use serde::de::DeserializeOwned;
use std::borrow::Cow;
use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use tokio::sync::mpsc;

pub type Body = UnsyncBoxBody<Bytes, io::Error>;

#[derive(Clone)]
pub struct Shared {
    pub context: Arc<Context>,
    pub day: Arc<Day>,
    pub rates: Arc<Rates>,
    pub workers: mpsc::Sender<WorkerMessage>,
}

/// A request's query parameters, which may repeat.
#[derive(Debug, Default)]
pub struct Query(HashMap<String, Vec<String>>);

impl Query {
    pub fn of<B>(request: &Request<B>) -> Self {
        Self::parse(request.uri().query().unwrap_or_default())
    }

    fn parse(text: &str) -> Self {
        let mut map: HashMap<String, Vec<String>> = HashMap::new();
        for pair in text.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let name = decode(&name.replace('+', " ")).into_owned();
            map.entry(name).or_default().push(decode(&value.replace('+', " ")).into_owned());
        }
        Self(map)
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name)?.first().map(String::as_str)
    }

    pub fn all(&self, name: &str) -> Vec<String> {
        self.0.get(name).cloned().unwrap_or_default()
    }

    pub fn flag(&self, name: &str) -> bool {
        matches!(self.get(name), Some("1" | "true" | "True" | "TRUE" | "t" | "T"))
    }
}

/// Decodes percent-encoding.
pub fn decode(text: &str) -> Cow<'_, str> {
    percent_decode_str(text).decode_utf8_lossy()
}

/// Reads a request's JSON body of at most `limit` bytes. The error is a message for the client.
pub async fn read_json<T: DeserializeOwned + Send + 'static>(
    body: Incoming,
    limit: usize,
) -> Result<T, String> {
    let body = Limited::new(body, limit).collect().await;
    let body = body
        .map_err(|error| format!("failed to read the request of at most {limit} bytes: {error}"))?;
    // The list of a large build context takes long to parse.
    let parsed =
        tokio::task::spawn_blocking(move || serde_json::from_slice(&body.to_bytes())).await;
    parsed.map_err(|error| error.to_string())?.map_err(|error| format!("invalid request: {error}"))
}

pub fn full(data: impl Into<Bytes>) -> Body {
    Full::new(data.into()).map_err(|never| match never {}).boxed_unsync()
}

pub fn streamed(stream: BoxStream<'static, io::Result<Bytes>>) -> Body {
    use futures::TryStreamExt;
    StreamBody::new(stream.map_ok(Frame::data)).boxed_unsync()
}

pub fn with_type(status: StatusCode, kind: &'static str, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(http::header::CONTENT_TYPE, http::HeaderValue::from_static(kind));
    response
}

pub fn text(status: StatusCode, message: impl Into<Bytes>) -> Response<Body> {
    with_type(status, "text/plain; charset=utf-8", full(message))
}

pub fn json(value: &impl serde::Serialize) -> Response<Body> {
    match serde_json::to_vec(value) {
        Ok(bytes) => with_type(StatusCode::OK, "application/json", full(bytes)),
        Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queries_are_decoded() {
        let query =
            Query::parse("command=sh&command=-c&command=echo%20%22hi%22+x&input=1&tty=false");
        assert_eq!(query.all("command"), ["sh", "-c", "echo \"hi\" x"]);
        assert!(query.flag("input") && !query.flag("tty") && !query.flag("error"));
        assert_eq!(decode("100%"), "100%");
    }
}
