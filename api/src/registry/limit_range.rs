//! The registry entry of LimitRange.

use super::Kind;
use super::access::{child, fields, get, items, items_mut, text};
use super::builder::define;
use super::field::{ErrorList, Path};
use super::rules::Rules;
use crate::quantity::Quantity;
use k8s_openapi::api::core::v1::LimitRange;
use serde_json::Value;

const SPEC: Path<'static> = Path::root("spec");

pub(super) fn entries() -> Vec<Kind> {
    vec![
        define::<LimitRange>()
            .created_by_update()
            .short_names(&["limits"])
            .columns(&[("Name", "string", 0), ("Created At", "date", 0)])
            .rules(Rules { default: fill_bounds, check: body, ..Rules::default() }),
    ]
}

/// Copies the entries of `from` that `to` lacks.
fn fill(item: &mut Value, to: &str, from: &str) {
    let missing: Vec<(String, Value)> = fields(&item[from])
        .filter(|(key, _)| item[to].get(key.as_str()).is_none())
        .map(|(key, value)| (key.clone(), value.clone()))
        .collect();
    if missing.is_empty() {
        return;
    }
    if let Some(map) = child(item, to).and_then(Value::as_object_mut) {
        map.extend(missing);
    }
}

fn body(errors: &mut ErrorList, object: &Value) {
    let list = SPEC.field("limits");
    let none = Value::Null;
    let mut seen: Vec<&str> = Vec::new();
    for (index, item) in items(get(object, "spec").unwrap_or(&none), "limits") {
        let path = list.index(index);
        let kind = text(item, "type");
        if !matches!(kind, "Container" | "Pod" | "PersistentVolumeClaim") && !kind.contains('/') {
            let detail = "must be a standard limit type or fully qualified";
            errors.invalid(&path.field("type"), kind, detail);
        }
        if seen.contains(&kind) {
            errors.duplicate(&path.field("type"), kind);
        }
        seen.push(kind);
        if kind == "Pod" {
            for key in ["default", "defaultRequest"] {
                if fields(&item[key]).next().is_some() {
                    let detail = "may not be specified when `type` is 'Pod'";
                    errors.forbidden(&path.field(key), detail);
                }
            }
        }
        let storage = |key: &str| item[key].get("storage").is_some();
        if kind == "PersistentVolumeClaim" && !storage("min") && !storage("max") {
            let detail =
                "either minimum or maximum storage value is required, but neither was provided";
            errors.required(&path.field("limits"), detail);
        }
        bounds(errors, &path, item);
    }
}

/// Checks that each resource's minimum, default request, default limit and maximum are in order.
fn bounds(errors: &mut ErrorList, path: &Path<'_>, item: &Value) {
    let mut names: Vec<&String> =
        ["min", "max", "default", "defaultRequest", "maxLimitRequestRatio"]
            .iter()
            .flat_map(|map| fields(&item[*map]).map(|(name, _)| name))
            .collect();
    names.sort();
    names.dedup();
    for name in names {
        let at = |map: &str| Quantity::from_value(item[map].get(name.as_str())?).ok();
        let shown = |map: &str| item[map][name.as_str()].as_str().unwrap_or("").to_owned();
        let greater = |errors: &mut ErrorList, (low, low_word), (high, high_word), place: &str| {
            if let (Some(a), Some(b)) = (at(low), at(high))
                && a > b
            {
                let detail = format!(
                    "{low_word} value {} is greater than {high_word} value {}",
                    shown(low),
                    shown(high)
                );
                let map = path.field(place);
                errors.invalid(&map.key(name), shown(place), detail);
            }
        };
        let min = ("min", "min");
        let max = ("max", "max");
        let request = ("defaultRequest", "default request");
        greater(errors, min, max, "min");
        greater(errors, min, request, "defaultRequest");
        greater(errors, request, max, "defaultRequest");
        greater(errors, request, ("default", "default limit"), "defaultRequest");
        greater(errors, min, ("default", "default"), "default");
        greater(errors, ("default", "default"), max, "default");
        let map = path.field("maxLimitRequestRatio");
        if at("maxLimitRequestRatio").is_some_and(|ratio| ratio < Quantity::from_i64(1)) {
            let ratio = shown("maxLimitRequestRatio");
            errors.invalid(&map.key(name), ratio.as_str(), format!("ratio {ratio} is less than 1"));
        }
    }
}

/// Derives a container's missing defaults from its other bounds.
fn fill_bounds(object: &mut Value) {
    let Some(spec) = child(object, "spec") else { return };
    for item in items_mut(spec, "limits").filter(|item| item["type"] == "Container") {
        fill(item, "default", "max");
        fill(item, "defaultRequest", "default");
        fill(item, "defaultRequest", "min");
    }
}

#[cfg(test)]
mod tests {
    use crate::registry::builtin;
    use serde_json::json;

    #[test]
    fn defaults_come_from_the_bounds_and_must_lie_within_them() {
        let kind = builtin().resource("", "v1", "limitranges").unwrap();
        let mut object = json!({"metadata": {"name": "x"}, "spec": {"limits": [
            {"type": "Container", "max": {"cpu": "2"}, "min": {"memory": "1Gi"}}]}});
        kind.strategy.default(&mut object);
        let item = &object["spec"]["limits"][0];
        assert_eq!(item["default"], json!({"cpu": "2"}));
        assert_eq!(item["defaultRequest"], json!({"cpu": "2", "memory": "1Gi"}));
        assert!(kind.strategy.validate(&object).is_empty());
        object["spec"]["limits"][0]["min"]["cpu"] = "3".into();
        let errors: Vec<String> =
            kind.strategy.validate(&object).iter().map(ToString::to_string).collect();
        assert_eq!(
            errors[0],
            "spec.limits[0].min[cpu]: Invalid value: \"3\": min value 3 is greater than max value 2"
        );
    }
}
