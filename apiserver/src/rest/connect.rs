//! Admission of streaming requests: exec, attach, port-forward and proxy are `CONNECT` operations whose options come
//! from the query.

use crate::admission::{Attributes, Operation};
use crate::context::Cx;
use crate::core::Core;
use crate::http::query::percent_decode;
use rkube_api::object::text;
use rkube_api::registry::Kind;
use rkube_api::{ApiError, GroupVersionKind};
use serde_json::{Value, json};
use std::sync::Arc;

/// Runs admission before a stream starts.
pub async fn admit(api: &Arc<Core>, cx: &Cx, kind: &Kind) -> Result<(), ApiError> {
    let Some(options) = options(cx)? else { return Ok(()) };
    let named = text(&options["kind"]).to_owned();
    let operation = (Operation::Connect, cx.info.subresource.as_str());
    let mut admitted = Attributes::of(cx, kind, None, operation, options, false)
        .with_object_kind(GroupVersionKind::new("v1", &named), None);
    api.admission.mutate(&mut admitted).await?;
    api.admission.validate(&admitted).await
}

/// The options object of a stream, or `None` for a subresource without one, such as `log`.
fn options(cx: &Cx) -> Result<Option<Value>, ApiError> {
    let info = &cx.info;
    let kind = match (info.resource.as_str(), info.subresource.as_str()) {
        ("pods", "exec") => "PodExecOptions",
        ("pods", "attach") => "PodAttachOptions",
        ("pods", "portforward") => "PodPortForwardOptions",
        ("nodes", "proxy") => "NodeProxyOptions",
        ("pods", "proxy") => "PodProxyOptions",
        ("services", "proxy") => "ServiceProxyOptions",
        _ => return Ok(None),
    };
    let mut options = json!({"kind": kind, "apiVersion": "v1"});
    match info.subresource.as_str() {
        "proxy" => {
            let path = percent_decode(&info.tail, false);
            if let Some(path) = path.filter(|path| !path.is_empty()) {
                options["path"] = path.into();
            }
        }
        "portforward" => {
            let ports = cx.query.all("ports").flat_map(|list| list.split(','));
            let ports: Vec<i64> = ports.filter_map(|port| port.parse().ok()).collect();
            if !ports.is_empty() {
                options["ports"] = json!(ports);
            }
        }
        _ => {
            for name in ["stdin", "stdout", "stderr", "tty"] {
                if cx.query.flag(name) == Some(true) {
                    options[name] = true.into();
                }
            }
            if let Some(container) = cx.query.text("container") {
                options["container"] = container.into();
            }
            let command: Vec<&str> = cx.query.all("command").collect();
            if !command.is_empty() {
                options["command"] = json!(command);
            }
        }
    }
    Ok(Some(options))
}
