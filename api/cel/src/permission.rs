//! Questions whether somebody may do something, put together step by step.

use std::fmt;
use std::sync::Arc;

/// One question: may this user do that?
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Question {
    /// Namespace and name of the service account that is asked about, if it is not the requester.
    pub service_account: Option<(String, String)>,
    /// `get`, `create`, …
    pub verb: String,
    /// A path that is no resource; the rest is empty then.
    pub path: Option<String>,
    /// The resource's group.
    pub group: String,
    /// The resource.
    pub resource: String,
    /// `status`, …
    pub subresource: String,
    /// The namespace.
    pub namespace: String,
    /// The object's name.
    pub name: String,
    /// `fieldSelector(...)`
    pub field_selector: Option<String>,
    /// `labelSelector(...)`
    pub label_selector: Option<String>,
}

/// The answer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Answer {
    /// It may.
    pub allowed: bool,
    /// Why.
    pub reason: String,
    /// What went wrong while it was decided.
    pub error: Option<String>,
}

/// Who decides.
pub trait Decide: Send + Sync {
    /// The answer to a question.
    fn decide(&self, question: &Question) -> Answer;
}

/// A step of a question, or its answer.
#[derive(Clone)]
pub struct AuthzValue {
    pub step: Step,
    pub question: Question,
    pub decide: Arc<dyn Decide>,
}

/// How far a question is put together.
#[derive(Clone, Debug)]
pub enum Step {
    Authorizer,
    Path,
    Group,
    Resource,
    Decision(Answer),
}

impl fmt::Debug for AuthzValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {:?}", self.step, self.question)
    }
}

impl AuthzValue {
    /// Its type, as CEL names it.
    pub fn type_name(&self) -> &'static str {
        match self.step {
            Step::Authorizer => "kubernetes.authorization.Authorizer",
            Step::Path => "kubernetes.authorization.PathCheck",
            Step::Group => "kubernetes.authorization.GroupCheck",
            Step::Resource => "kubernetes.authorization.ResourceCheck",
            Step::Decision(_) => "kubernetes.authorization.Decision",
        }
    }

    /// The question with one more step.
    pub fn next(&self, step: Step, change: impl FnOnce(&mut Question)) -> Self {
        let mut next = AuthzValue { step, ..self.clone() };
        change(&mut next.question);
        next
    }
}
