//! The audit record of one request, and the events emitted from it.

use super::backends::Backends;
use super::bodies::{BodyCopy, omit_managed_fields};
use super::notes::AuditContext;
use super::policy::{Level, RequestAuditConfig, Stage, is_confidential};
use crate::http::body::{Body, RequestBody};
use crate::http::request_info::RequestInfo;
use crate::identity::{Identity, Peer};
use futures::TryStreamExt;
use http::{Request, Response, header};
use http_body_util::BodyExt;
use jiff::Timestamp;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

/// Marks an event that lacks a body which its level requires.
const TRUNCATED_ANNOTATION: &str = "audit.k8s.io/truncated";
const MAX_USER_AGENT_BYTES: usize = 1024;

/// The audit record of one request. The last event is emitted on drop, so a client cannot avoid the log by
/// disconnecting.
pub struct AuditedRequest {
    backends: Arc<Backends>,
    config: RequestAuditConfig,
    event: Value,
    context: AuditContext,
    is_long_running: bool,
    /// Whether the bodies are API objects that may be recorded.
    is_readable: bool,
    request: Option<Arc<Mutex<BodyCopy>>>,
    response: Option<BodyCopy>,
    last_stage: Stage,
}

impl AuditedRequest {
    /// Emits the `RequestReceived` event and attaches an [`AuditContext`] to the request.
    pub(super) fn begin(
        backends: Arc<Backends>,
        config: RequestAuditConfig,
        mut event: Value,
        info: &RequestInfo,
        request: &mut Request<RequestBody>,
    ) -> Self {
        event["level"] = json!(config.level);
        let is_long_running = info.is_long_running();
        let is_readable = info.is_resource && !is_long_running && !is_confidential(info);
        let mut record = AuditedRequest {
            request: (is_readable && config.level >= Level::Request).then(|| copy_body(request)),
            response: None,
            context: AuditContext::enabled(),
            last_stage: Stage::ResponseComplete,
            backends,
            config,
            event,
            is_long_running,
            is_readable,
        };
        request.extensions_mut().insert(record.context.clone());
        record.emit(Stage::RequestReceived);
        record
    }

    /// Records the impersonated user.
    pub fn impersonates(&mut self, other: &Identity) {
        self.event["impersonatedUser"] = other.user_info();
    }

    /// Records that the handler panicked.
    pub fn panicked(&mut self) {
        self.last_stage = Stage::Panic;
    }

    /// Records the response. A streaming body keeps the record alive until it ends.
    pub fn record_response(mut self: Box<Self>, response: Response<Body>) -> Response<Body> {
        let code = response.status();
        self.event["responseStatus"] = json!({"metadata": {}, "code": code.as_u16()});
        if self.is_long_running {
            self.emit(Stage::ResponseStarted);
        }
        let is_wanted = self.config.level == Level::RequestResponse || !code.is_success();
        if self.is_readable && is_wanted {
            self.response = Some(BodyCopy::of_response(response.headers()));
        }
        response.map(|body| match body {
            Body::Empty => Body::Empty,
            Body::Full(bytes) => {
                self.capture(&bytes);
                Body::Full(bytes)
            }
            Body::Stream(pieces) => {
                Body::stream(pieces.inspect_ok(move |piece| self.capture(piece)))
            }
        })
    }

    fn capture(&mut self, piece: &[u8]) {
        if let Some(copy) = &mut self.response {
            copy.add(piece);
        }
    }

    fn emit(&mut self, stage: Stage) {
        if self.config.omit_stages.contains(&stage) {
            return;
        }
        self.event["stage"] = json!(stage);
        self.event["stageTimestamp"] = micro_time(Timestamp::now()).into();
        self.context.write_into(&mut self.event);
        self.backends.send(self.event.to_string().into());
    }

    fn attach(&mut self, field: &str, object: Option<Value>) {
        match object {
            None => self.context.annotate(TRUNCATED_ANNOTATION, "true"),
            Some(Value::Null) => {}
            Some(mut object) => {
                if self.config.omit_managed_fields {
                    omit_managed_fields(&mut object);
                }
                self.event[field] = object;
            }
        }
    }

    fn attach_response(&mut self, object: Option<Value>) {
        if let Some(status) =
            object.as_ref().filter(|o| o["kind"] == "Status" && o["apiVersion"] == "v1")
        {
            for field in ["status", "message", "reason", "details"] {
                if let Some(value) = status.get(field) {
                    self.event["responseStatus"][field] = value.clone();
                }
            }
        }
        if self.config.level == Level::RequestResponse {
            self.attach("responseObject", object);
        }
    }
}

impl Drop for AuditedRequest {
    fn drop(&mut self) {
        if let Some(copy) = self.request.take() {
            self.attach("requestObject", copy.lock().object());
        }
        if let Some(copy) = self.response.take() {
            self.attach_response(copy.object());
        }
        if self.event.get("responseStatus").is_none() {
            self.event["responseStatus"] = json!({
                "metadata": {}, "status": "Failure", "reason": "Timeout", "code": 504,
                "message": "the client disconnected before the response was sent; the request may have been executed",
            });
        }
        self.emit(self.last_stage);
    }
}

/// Copies the body as the handler reads it. Nothing is read if the request is not authorized.
fn copy_body(request: &mut Request<RequestBody>) -> Arc<Mutex<BodyCopy>> {
    let copy = Arc::new(Mutex::new(BodyCopy::of_request(request.headers())));
    let filled = Arc::clone(&copy);
    let body = std::mem::take(request.body_mut()).map_frame(move |frame| {
        if let Some(piece) = frame.data_ref() {
            filled.lock().add(piece);
        }
        frame
    });
    *request.body_mut() = body.boxed_unsync();
    copy
}

/// The event fields that are known when a request arrives.
pub fn first_event(
    id: &str,
    received: Instant,
    user: &Identity,
    info: &RequestInfo,
    request: &Request<RequestBody>,
) -> Value {
    let mut event = json!({
        "kind": "Event", "apiVersion": "audit.k8s.io/v1", "auditID": id, "verb": info.verb,
        "requestURI": request.uri().path_and_query().map_or("/", |uri| uri.as_str()),
        "user": if user.is_rejected() { json!({}) } else { user.user_info() },
        "requestReceivedTimestamp": micro_time(Timestamp::now() - received.elapsed()),
    });
    if let Some(Peer(peer)) = request.extensions().get() {
        event["sourceIPs"] = json!(sources(request, peer.ip().to_canonical()));
    }
    if let Some(agent) = request.headers().get(header::USER_AGENT) {
        let agent = &agent.as_bytes()[..agent.len().min(MAX_USER_AGENT_BYTES)];
        event["userAgent"] = String::from_utf8_lossy(agent).into();
    }
    let reference = [
        ("apiGroup", &info.group),
        ("apiVersion", &info.version),
        ("resource", &info.resource),
        ("subresource", &info.subresource),
        ("namespace", &info.namespace),
        ("name", &info.name),
    ];
    for (field, text) in reference.into_iter().filter(|(_, text)| !text.is_empty()) {
        event["objectRef"][field] = text.as_str().into();
    }
    event
}

/// The source IPs from the forwarding headers, followed by the actual peer address.
fn sources(request: &Request<RequestBody>, peer: IpAddr) -> Vec<IpAddr> {
    let headers = ["x-forwarded-for", "x-real-ip"].into_iter();
    let lists = headers.filter_map(|name| request.headers().get(name)?.to_str().ok());
    let claimed = lists.flat_map(|list| list.split(',')).filter_map(|ip| ip.trim().parse().ok());
    let mut addresses: Vec<IpAddr> = claimed.chain([peer]).collect();
    addresses.dedup();
    addresses
}

fn micro_time(time: Timestamp) -> String {
    format!("{time:.6}")
}
