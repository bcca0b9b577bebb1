//! HorizontalPodAutoscaler: autoscaling/v2 is the storage version, and autoscaling/v1 is a view of the same objects.

mod convert;
mod print;
mod validate;

use super::access::{child, default_to, existing, len};
use super::builder::{Builder, define};
use super::rules::Rules;
use super::{Conversion, Kind};
use crate::object::annotation;
use k8s_openapi::api::autoscaling::{v1, v2};
use serde_json::{Value, json};

/// The default target CPU utilization, in percent of the request.
const DEFAULT_TARGET_CPU: i64 = 80;

pub(super) fn entries() -> Vec<Kind> {
    vec![current(), view()]
}

fn common(entry: Builder) -> Builder {
    entry
        .short_names(&["hpa"])
        .categories(&["all"])
        .columns(&[
            ("Name", "string", 0),
            ("Reference", "string", 0),
            ("Targets", "string", 0),
            ("MinPods", "string", 0),
            ("MaxPods", "string", 0),
            ("Replicas", "string", 0),
            ("Age", "string", 0),
        ])
        .generation()
        .status()
}

fn current() -> Kind {
    common(define::<v2::HorizontalPodAutoscaler>()).rules(Rules {
        default,
        status: |_| json!({"currentMetrics": null, "desiredReplicas": 0}),
        check: validate::check,
        check_status: validate::check_status,
        cells: |object, _| print::cells(object),
        ..Rules::default()
    })
}

fn view() -> Kind {
    common(define::<v1::HorizontalPodAutoscaler>())
        .stored_as(Conversion {
            group: "autoscaling".into(),
            version: "v2".into(),
            to_stored: convert::to_v2,
            from_stored: convert::to_v1,
        })
        .rules(Rules {
            default: |object| {
                let has_others = !annotation(object, convert::METRICS).is_empty();
                let Some(spec) = child(object, "spec") else { return };
                default_to(spec, "minReplicas", 1);
                if !has_others {
                    default_to(spec, "targetCPUUtilizationPercentage", DEFAULT_TARGET_CPU);
                }
            },
            status: |_| json!({"currentReplicas": 0, "desiredReplicas": 0}),
            check: |errors, object| validate::check(errors, &convert::to_v2(object.clone())),
            check_status: |errors, new, old| {
                let new = convert::to_v2(new.clone());
                let old = convert::to_v2(old.clone());
                validate::check_status(errors, &new, &old);
            },
            cells: |object, _| print::cells(&convert::to_v2(object.clone())),
            ..Rules::default()
        })
}

fn default(object: &mut Value) {
    let Some(spec) = child(object, "spec") else { return };
    default_to(spec, "minReplicas", 1);
    if len(spec, "metrics") == 0 {
        spec["metrics"] = json!([{"type": "Resource", "resource": {"name": "cpu",
            "target": {"type": "Utilization", "averageUtilization": DEFAULT_TARGET_CPU}}}]);
    }
    let Some(behavior) = existing(spec, "behavior") else { return };
    let ways = [
        (
            "scaleUp",
            json!([{"type": "Pods", "value": 4, "periodSeconds": 15},
            {"type": "Percent", "value": 100, "periodSeconds": 15}]),
        ),
        ("scaleDown", json!([{"type": "Percent", "value": 100, "periodSeconds": 15}])),
    ];
    for (way, policies) in ways {
        let Some(rules) = child(behavior, way) else { continue };
        if way == "scaleUp" {
            default_to(rules, "stabilizationWindowSeconds", 0);
        }
        default_to(rules, "selectPolicy", "Max");
        default_to(rules, "policies", policies);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::builtin;

    #[test]
    fn v1_and_v2_share_one_stored_object() {
        let all = builtin();
        let old = all.resource("autoscaling", "v1", "horizontalpodautoscalers").unwrap();
        let new = all.resource("autoscaling", "v2", "horizontalpodautoscalers").unwrap();
        assert_eq!(old.store_resource(), new.store_resource());
        assert_eq!(all.by_short_name("hpa").unwrap().version, "v2");
    }

    #[test]
    fn behavior_defaults_scale_up_and_scale_down() {
        let mut object = json!({"spec": {"behavior": {"scaleUp": {"selectPolicy": "Min"}}}});
        default(&mut object);
        let behavior = &object["spec"]["behavior"];
        assert_eq!(behavior["scaleUp"]["selectPolicy"], "Min");
        assert_eq!(behavior["scaleUp"]["policies"].as_array().unwrap().len(), 2);
        assert_eq!(behavior["scaleDown"]["selectPolicy"], "Max");
        assert!(behavior["scaleDown"].get("stabilizationWindowSeconds").is_none());
    }
}
