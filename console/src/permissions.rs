//! What the user may do, so that a page offers nothing that the server would deny.

use crate::page::Page;
use rkube_api::object::list;
use serde_json::{Value, json};
use std::time::Duration;

const REVIEWS: &str = "/apis/authorization.k8s.io/v1/selfsubjectrulesreviews";
const POLL_INTERVAL: Duration = Duration::from_secs(30);

impl Page {
    /// Whether the user is known to have none of `verbs` for any object of a type, such as `deployment`. The server still
    /// decides about each request.
    pub fn is_denied(&self, namespace: &str, verbs: &[&str], ty: &str) -> bool {
        // The rules for a namespace include those for the cluster.
        let namespace = if namespace.is_empty() { "default" } else { namespace };
        let spec = json!({"namespace": namespace});
        let review = json!({"apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectRulesReview", "spec": spec});
        let key = format!("rules {namespace}");
        let review =
            self.poll(&key, POLL_INTERVAL, async move |c| c.http.post(REVIEWS, &review).await);
        let resource = self.resource(ty);
        let Ok(review) = review else { return false };
        let Ok(resource) = resource else { return false };
        denies(&review["status"], verbs, &resource.plural)
    }
}

fn denies(status: &Value, verbs: &[&str], plural: &str) -> bool {
    let allows = |rule: &Value| {
        let has_verb = |verb: &Value| verb == "*" || verbs.iter().any(|wanted| verb == wanted);
        let has_resource = |resource: &Value| {
            let resource = resource.as_str().unwrap_or_default();
            let parent = resource.split_once('/').map_or(resource, |(parent, _)| parent);
            parent == "*" || parent == plural
        };
        list(&rule["verbs"]).iter().any(has_verb)
            && list(&rule["resources"]).iter().any(has_resource)
    };
    status["incomplete"] == false && !list(&status["resourceRules"]).iter().any(allows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_list_of_rules_denies() {
        let rules = json!([
            {"verbs": ["get", "list"], "resources": ["*"]},
            {"verbs": ["patch"], "resources": ["deployments/scale"]},
        ]);
        let complete = json!({"incomplete": false, "resourceRules": rules});
        assert!(!denies(&complete, &["patch", "update"], "deployments"));
        assert!(denies(&complete, &["delete"], "deployments"));
        assert!(denies(&complete, &["patch"], "nodes"));
        assert!(!denies(&json!({"incomplete": true, "resourceRules": rules}), &["patch"], "nodes"));
    }
}
