//! NodeMetrics and PodMetrics: the resource usage of nodes and pods, computed on request.

use super::Kind;
use super::access::{items, text};
use super::builder::define_own;
use super::rules::Rules;
use crate::quantity::Quantity;
use jiff::Timestamp;
use serde_json::Value;

/// The API group. An aggregated server that is installed for it takes precedence.
pub const GROUP: &str = "metrics.k8s.io";

pub(super) fn entries() -> Vec<Kind> {
    let define = |kind, plural, cells: fn(&Value, Timestamp) -> Vec<Value>| Kind {
        // As upstream, no singular name, so that `pod` and `node` resolve to the core kinds.
        singular: String::new(),
        ..define_own(GROUP, "v1beta1", kind, plural)
            .computed(&["get", "list"])
            .columns(&[
                ("Name", "string", 0),
                ("cpu", "string", 0),
                ("memory", "string", 0),
                ("Window", "string", 0),
            ])
            .rules(Rules { cells, ..Rules::default() })
    };
    let nodes = define("NodeMetrics", "nodes", |object, _| cells(object, &[&object["usage"]]));
    let pods = define("PodMetrics", "pods", |object, _| {
        let usages: Vec<&Value> =
            items(object, "containers").map(|(_, one)| &one["usage"]).collect();
        cells(object, &usages)
    });
    vec![nodes, Kind { namespaced: true, ..pods }]
}

fn cells(object: &Value, usages: &[&Value]) -> Vec<Value> {
    let sum = |resource: &str| {
        let amounts = usages.iter().filter_map(|usage| Quantity::from_value(&usage[resource]).ok());
        amounts.reduce(|sum, one| sum + one).unwrap_or(Quantity::ZERO).to_string().into()
    };
    vec![sum("cpu"), sum("memory"), text(object, "window").into()]
}

#[cfg(test)]
mod tests {
    use crate::registry::builtin;
    use jiff::Timestamp;
    use serde_json::json;

    #[test]
    fn pod_usage_is_the_sum_of_its_containers() {
        let kind = builtin().resource("metrics.k8s.io", "v1beta1", "pods").unwrap();
        let row = |containers| {
            let object = json!({"metadata": {"name": "p"}, "window": "15.2s",
                "containers": containers});
            kind.strategy.cells(&object, Timestamp::UNIX_EPOCH)
        };
        let usage = |cpu: &str, memory: &str| json!({"usage": {"cpu": cpu, "memory": memory}});
        let two = json!([usage("1500000n", "2Mi"), usage("500u", "1Mi")]);
        assert_eq!(row(two), ["p", "2m", "3Mi", "15.2s"]);
        assert_eq!(row(json!([])), ["p", "0", "0", "15.2s"]);
        assert_eq!(builtin().by_short_name("pods").unwrap().group, "");
    }
}
