//! Evaluates a Job's pod failure policy and success policy.

use super::indexes::Indexes;
use crate::common::{name, namespace};
use k8s_openapi::api::batch::v1::{
    PodFailurePolicy, PodFailurePolicyOnExitCodesRequirement, PodFailurePolicyRule, SuccessPolicy,
};
use rkube_api::object::typed::container_statuses;
use rkube_runtime::Pod;

/// The result of applying the pod failure policy to a failed pod.
#[derive(Debug, PartialEq)]
pub(super) enum Failure {
    /// It counts towards the backoff limit.
    Counts,
    /// The index has failed permanently.
    EndsIndex,
    /// The Job has failed, with this message.
    EndsJob(String),
    /// It is ignored.
    Ignored,
}

/// Applies the first matching rule to a failed pod.
pub(super) fn evaluate(policy: Option<&PodFailurePolicy>, pod: &Pod) -> Failure {
    let rules = policy.into_iter().flat_map(|policy| &policy.rules).enumerate();
    for (index, rule) in rules {
        let Some(what) = matched(rule, pod) else { continue };
        match rule.action.as_str() {
            "Ignore" => return Failure::Ignored,
            "FailIndex" => return Failure::EndsIndex,
            "Count" => return Failure::Counts,
            "FailJob" => {
                return Failure::EndsJob(format!("{what} matching FailJob rule at index {index}"));
            }
            // An action from a later version: upstream skips such rules.
            _ => {}
        }
    }
    Failure::Counts
}

/// Describes how the pod matches the rule, if it does.
fn matched(rule: &PodFailurePolicyRule, pod: &Pod) -> Option<String> {
    let status = pod.status.as_ref()?;
    let meta = &pod.metadata;
    let key = format!("{}/{}", namespace(meta), name(meta));
    if let Some(wanted) = &rule.on_exit_codes {
        return container_statuses(status).find_map(|container| {
            let code = container.state.as_ref()?.terminated.as_ref()?.exit_code;
            let named = wanted.container_name.as_ref().is_none_or(|name| *name == container.name);
            (named && code != 0 && fits(wanted, code)).then(|| {
                format!("Container {} for pod {key} failed with exit code {code}", container.name)
            })
        });
    }
    let patterns = rule.on_pod_conditions.as_ref()?;
    let mut conditions = status.conditions.iter().flatten();
    let found = conditions.find(|c| {
        let holds = |status: &Option<String>| status.as_deref().unwrap_or("True") == c.status;
        patterns.iter().any(|p| p.type_ == c.type_ && holds(&p.status))
    })?;
    Some(format!("Pod {key} has condition {}", found.type_))
}

fn fits(wanted: &PodFailurePolicyOnExitCodesRequirement, code: i32) -> bool {
    match wanted.operator.as_str() {
        "In" => wanted.values.contains(&code),
        "NotIn" => !wanted.values.contains(&code),
        _ => false,
    }
}

/// The first success policy rule that these succeeded indexes satisfy.
pub(super) fn success(policy: &SuccessPolicy, done: &Indexes, completions: u32) -> Option<usize> {
    if done.len() == 0 {
        return None;
    }
    policy.rules.iter().position(|rule| {
        let enough = |count: usize| {
            rule.succeeded_count.is_some_and(|wanted| count >= usize::try_from(wanted).unwrap_or(0))
        };
        match &rule.succeeded_indexes {
            None => enough(done.len()),
            Some(wanted) => {
                let wanted = Indexes::parse(wanted, completions);
                let count = done.shared_with(&wanted);
                wanted.len() > 0 && (count == wanted.len() || enough(count))
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    fn failed(code: i32) -> Pod {
        from_value(json!({
            "metadata": {"name": "p", "namespace": "default"},
            "status": {
                "phase": "Failed",
                "conditions": [{"type": "DisruptionTarget", "status": "True"}],
                "containerStatuses": [{"name": "main", "image": "i", "imageID": "", "ready": false,
                    "restartCount": 0, "state": {"terminated": {"exitCode": code}}}],
            },
        }))
        .unwrap()
    }

    fn on_codes(action: &str, operator: &str, container: Option<&str>) -> PodFailurePolicy {
        from_value(json!({"rules": [{"action": action,
            "onExitCodes": {"operator": operator, "values": [3, 4], "containerName": container}}]}))
        .unwrap()
    }

    #[test]
    fn first_matching_failure_rule_applies() {
        let judged = |policy: PodFailurePolicy, code| evaluate(Some(&policy), &failed(code));
        assert_eq!(evaluate(None, &failed(3)), Failure::Counts);
        assert_eq!(judged(on_codes("Ignore", "In", None), 3), Failure::Ignored);
        assert_eq!(judged(on_codes("Ignore", "In", None), 5), Failure::Counts);
        assert_eq!(judged(on_codes("FailIndex", "NotIn", Some("main")), 5), Failure::EndsIndex);
        assert_eq!(judged(on_codes("FailIndex", "NotIn", Some("side")), 5), Failure::Counts);
        assert_eq!(judged(on_codes("FailIndex", "NotIn", None), 0), Failure::Counts);
        let why = "Container main for pod default/p failed with exit code 4 matching FailJob rule \
            at index 0";
        assert_eq!(judged(on_codes("FailJob", "In", None), 4), Failure::EndsJob(why.into()));
        let disrupted = json!([{"type": "DisruptionTarget", "status": "True"}]);
        let policy = from_value(json!({"rules": [
            {"action": "Ignore", "onExitCodes": {"operator": "In", "values": [9]}},
            {"action": "FailJob", "onPodConditions": disrupted},
            {"action": "Ignore", "onPodConditions": disrupted},
        ]}))
        .unwrap();
        let why = "Pod default/p has condition DisruptionTarget matching FailJob rule at index 1";
        assert_eq!(judged(policy, 1), Failure::EndsJob(why.into()));
    }

    #[test]
    fn success_policy_matches_indexes_and_counts() {
        let met = |rules, done| {
            let policy = from_value(json!({ "rules": rules })).unwrap();
            success(&policy, &Indexes::parse(done, 10), 10)
        };
        let indexes = json!([{"succeededIndexes": "0,2-4"}, {"succeededCount": 5}]);
        assert_eq!(met(indexes.clone(), "0,2,3"), None);
        assert_eq!(met(indexes.clone(), "0-4"), Some(0));
        assert_eq!(met(indexes, "5-9"), Some(1));
        let some_of = json!([{"succeededIndexes": "0,2-4", "succeededCount": 2}]);
        assert_eq!(met(some_of.clone(), "1,2,7"), None);
        assert_eq!(met(some_of, "2,3"), Some(0));
        assert_eq!(met(json!([{"succeededCount": 0}]), ""), None);
    }
}
