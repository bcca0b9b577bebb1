//! Authorization checks, which expressions build step by step.

use std::fmt;
use std::sync::Arc;

/// The attributes of one authorization check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccessRequest {
    /// The namespace and name of the service account to check instead of the requester.
    pub service_account: Option<(String, String)>,
    /// `get`, `create`, …
    pub verb: String,
    /// A non-resource path. If set, the resource attributes are empty.
    pub path: Option<String>,
    pub group: String,
    pub resource: String,
    /// `status`, …
    pub subresource: String,
    pub namespace: String,
    pub name: String,
    /// `fieldSelector(...)`
    pub field_selector: Option<String>,
    /// `labelSelector(...)`
    pub label_selector: Option<String>,
}

/// The result of an authorization check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccessDecision {
    pub allowed: bool,
    pub reason: String,
    /// The error that occurred during the check, if any.
    pub error: Option<String>,
}

/// The authorizer behind the `authorizer` variable.
pub trait AccessChecker: Send + Sync {
    /// Runs an authorization check.
    fn decide(&self, request: &AccessRequest) -> AccessDecision;
}

/// The CEL value of a partly built check or of its decision.
#[derive(Clone)]
pub struct AuthzValue {
    pub step: Step,
    pub request: AccessRequest,
    pub checker: Arc<dyn AccessChecker>,
}

/// How far a check has been built.
#[derive(Clone, Debug)]
pub enum Step {
    Authorizer,
    Path,
    Group,
    Resource,
    Decision(AccessDecision),
}

impl fmt::Debug for AuthzValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {:?}", self.step, self.request)
    }
}

impl AuthzValue {
    /// The CEL type name.
    pub fn type_name(&self) -> &'static str {
        match self.step {
            Step::Authorizer => "kubernetes.authorization.Authorizer",
            Step::Path => "kubernetes.authorization.PathCheck",
            Step::Group => "kubernetes.authorization.GroupCheck",
            Step::Resource => "kubernetes.authorization.ResourceCheck",
            Step::Decision(_) => "kubernetes.authorization.Decision",
        }
    }

    /// Returns a copy that is advanced to `step`, with `change` applied to the request.
    pub fn next(&self, step: Step, change: impl FnOnce(&mut AccessRequest)) -> Self {
        let mut next = AuthzValue { step, ..self.clone() };
        change(&mut next.request);
        next
    }
}
