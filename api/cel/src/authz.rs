//! The `authorizer` library, with which expressions run authorization checks.

pub use crate::permission::{AccessChecker, AccessDecision, AccessRequest};

use crate::evaluated::Evaluated;
use crate::evaluated::{Builtin, no_overload};
use crate::permission::{AuthzValue, Step};
use crate::value::Value;
use std::sync::Arc;

/// Creates the value of the `authorizer` variable.
pub fn authorizer(checker: Arc<dyn AccessChecker>) -> Value {
    Value::Authz(Arc::new(AuthzValue {
        step: Step::Authorizer,
        request: AccessRequest::default(),
        checker,
    }))
}

/// `authorizer.requestResource`: a check that is preset to the resource of the request.
pub fn request_resource(checker: Arc<dyn AccessChecker>, request: AccessRequest) -> Value {
    Value::Authz(Arc::new(AuthzValue { step: Step::Resource, request, checker }))
}

/// Looks up the implementation of an authorizer function.
pub fn builtin(name: &str) -> Option<Builtin> {
    Some(match name {
        "path" => |args| step("path", args),
        "group" => |args| step("group", args),
        "serviceAccount" => |args| step("serviceAccount", args),
        "resource" => |args| step("resource", args),
        "subresource" => |args| step("subresource", args),
        "namespace" => |args| step("namespace", args),
        "name" => |args| step("name", args),
        "fieldSelector" => |args| step("fieldSelector", args),
        "labelSelector" => |args| step("labelSelector", args),
        "check" => |args| step("check", args),
        "allowed" => |args| decision_field(args, |a| a.allowed.into()),
        "reason" => |args| decision_field(args, |a| a.reason.as_str().into()),
        "errored" => |args| decision_field(args, |a| a.error.is_some().into()),
        "error" => |args| decision_field(args, |a| a.error.as_deref().unwrap_or_default().into()),
        _ => return None,
    })
}

fn step(function: &str, args: &[Value]) -> Evaluated {
    let [Value::Authz(on), rest @ ..] = args else { return no_overload() };
    let [Value::String(text), rest @ ..] = rest else { return no_overload() };
    let text = text.to_string();
    match (&on.step, function, rest) {
        (Step::Authorizer, "serviceAccount", [Value::String(name)]) => {
            let account = (text, name.to_string());
            next(on, Step::Authorizer, |q| q.service_account = Some(account))
        }
        (Step::Authorizer, "path", []) => next(on, Step::Path, |q| q.path = Some(text)),
        (Step::Authorizer, "group", []) => next(on, Step::Group, |q| q.group = text),
        (Step::Group, "resource", []) => next(on, Step::Resource, |q| q.resource = text),
        (Step::Resource, "subresource", []) => next(on, Step::Resource, |q| q.subresource = text),
        (Step::Resource, "namespace", []) => next(on, Step::Resource, |q| q.namespace = text),
        (Step::Resource, "name", []) => next(on, Step::Resource, |q| q.name = text),
        (Step::Resource, "fieldSelector", []) => {
            next(on, Step::Resource, |q| q.field_selector = Some(text))
        }
        (Step::Resource, "labelSelector", []) => {
            next(on, Step::Resource, |q| q.label_selector = Some(text))
        }
        (Step::Resource | Step::Path, "check", []) => {
            let request = AccessRequest { verb: text, ..on.request.clone() };
            let decision = on.checker.decide(&request);
            next(on, Step::Decision(decision), |q| *q = request)
        }
        _ => no_overload(),
    }
}

fn decision_field(args: &[Value], of: fn(&AccessDecision) -> Value) -> Evaluated {
    match args {
        [Value::Authz(on)] => match &on.step {
            Step::Decision(decision) => Ok(of(decision)),
            _ => no_overload(),
        },
        _ => no_overload(),
    }
}

fn next(on: &AuthzValue, step: Step, change: impl FnOnce(&mut AccessRequest)) -> Evaluated {
    Ok(Value::Authz(Arc::new(on.next(step, change))))
}
