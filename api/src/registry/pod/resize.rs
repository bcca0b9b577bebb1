//! `pods/resize`: changes the CPU and memory of a running pod's containers.

use super::default::{self, qos_class};
use crate::registry::access::{
    carry_over, equivalent, existing, fields, get, items, items_mut, remove, text,
};
use crate::registry::field::{ErrorList, Path};
use serde_json::Value;

const SPEC: Path<'static> = Path::root("spec");
/// The container lists that can be resized.
const RESIZABLE_LISTS: [&str; 2] = ["containers", "initContainers"];
/// The resources that can be resized.
const RESIZABLE_RESOURCES: [&str; 2] = ["cpu", "memory"];

/// Resets `new` to the old pod, keeping only its containers' new resources. Changed container lists and changed
/// pod-level resources are kept as sent, so that validation rejects them.
pub(super) fn prepare(new: &mut Value, old: &Value) {
    let wanted = new.get("spec").cloned().unwrap_or_default();
    for half in ["spec", "status"] {
        carry_over(new, old, half);
    }
    let Some(spec) = existing(new, "spec") else { return };
    for list in RESIZABLE_LISTS {
        if !names(spec, list).eq(names(&wanted, list)) {
            carry_over(spec, &wanted, list);
        }
        for (container, (_, wanted)) in items_mut(spec, list).zip(items(&wanted, list)) {
            carry_over(container, wanted, "resources");
            carry_over(container, wanted, "resizePolicy");
        }
    }
    // A pod that an earlier release stored lacks the default requests that `wanted` has.
    let mut defaulted = spec.clone();
    default::pod(&mut defaulted);
    if !equivalent(resources_of(&wanted), resources_of(&defaulted)) {
        carry_over(spec, &wanted, "resources");
    }
}

fn names<'a>(spec: &'a Value, list: &str) -> impl Iterator<Item = &'a str> {
    items(spec, list).map(|(_, container)| text(container, "name"))
}

/// Validates a resize.
pub(super) fn validate(errors: &mut ErrorList, new: &Value, old: &Value) {
    if let Some(list) =
        RESIZABLE_LISTS.into_iter().find(|list| !names(new, list).eq(names(old, list)))
    {
        let path = SPEC.field(list);
        if names(new, list).count() != names(old, list).count() {
            return errors
                .forbidden(&path, format!("{list} may not be added or removed on resize"));
        }
        for (index, (now, before)) in names(new, list).zip(names(old, list)).enumerate() {
            if now != before {
                let detail = format!("{list} may not be renamed or reordered on resize");
                errors.forbidden(&path.index(index).field("name"), detail);
            }
        }
        return;
    }
    if !equivalent(resources_of(new), resources_of(old)) {
        errors.forbidden(&SPEC.field("resources"), "pod-level resources cannot be resized");
    }
    if qos_class(new) != qos_class(old) {
        let detail = "Pod QOS Class may not change as a result of resizing";
        errors.invalid(&SPEC, qos_class(new), detail);
    }
    for list in RESIZABLE_LISTS {
        let path = SPEC.field(list);
        for ((index, now), (_, before)) in items(new, list).zip(items(old, list)) {
            let path = path.index(index);
            let path = path.field("resources");
            resources(errors, &path, resources_of(now), resources_of(before));
            if !equivalent(
                get(now, "resizePolicy").unwrap_or(&Value::Null),
                get(before, "resizePolicy").unwrap_or(&Value::Null),
            ) {
                let detail = "only cpu and memory resources are mutable";
                errors.forbidden(&SPEC, detail);
            }
        }
    }
}

fn resources_of(container: &Value) -> &Value {
    get(container, "resources").unwrap_or(&Value::Null)
}

fn resources(errors: &mut ErrorList, path: &Path<'_>, new: &Value, old: &Value) {
    let none = Value::Null;
    for side in ["limits", "requests"] {
        let now = get(new, side).unwrap_or(&none);
        let before = get(old, side).unwrap_or(&none);
        let gone = |name: &&str| get(before, name).is_some() && get(now, name).is_none();
        if RESIZABLE_RESOURCES.iter().any(gone) {
            errors.forbidden(&path.field(side), format!("resource {side} cannot be removed"));
        }
        let others = |of: &Value| -> Value {
            let kept = fields(of).filter(|(name, _)| !RESIZABLE_RESOURCES.contains(&name.as_str()));
            kept.map(|(name, amount)| (name.clone(), amount.clone())).collect()
        };
        if others(now) != others(before) {
            errors.forbidden(path, "only cpu and memory resources are mutable");
        }
    }
    let mut now = new.clone();
    let mut before = old.clone();
    for resources in [&mut now, &mut before] {
        remove(resources, "limits");
        remove(resources, "requests");
    }
    if !equivalent(&now, &before) {
        errors.forbidden(path, "only cpu and memory resources are mutable");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn pod(cpu: &str) -> Value {
        json!({"metadata": {"name": "p"}, "spec": {"nodeName": "n", "containers": [
            {"name": "c", "image": "a", "resources": {"requests": {"cpu": cpu}}}]}})
    }

    fn found(new: &Value) -> Vec<String> {
        let mut all = ErrorList::default();
        validate(&mut all, &new["spec"], &pod("1")["spec"]);
        all.0.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn resize_changes_only_resources() {
        let mut new = pod("2");
        new["spec"]["nodeName"] = "other".into();
        new["spec"]["containers"][0]["image"] = "b".into();
        prepare(&mut new, &pod("1"));
        assert_eq!(new, pod("2"));
        assert_eq!(found(&new), Vec::<String>::new());
    }

    #[test]
    fn containers_cannot_be_renamed_or_removed() {
        let mut new = pod("1");
        new["spec"]["containers"][0]["name"] = "other".into();
        let renamed = "containers may not be renamed or reordered on resize";
        assert_eq!(found(&new), [format!("spec.containers[0].name: Forbidden: {renamed}")]);
        new["spec"]["containers"] = json!([]);
        let removed = "containers may not be added or removed on resize";
        assert_eq!(found(&new), [format!("spec.containers: Forbidden: {removed}")]);
    }

    #[test]
    fn containers_are_resized_but_pod_level_resources_are_not() {
        let with_limit = |cpu: &str, limit: &str| {
            let mut pod = pod(cpu);
            pod["spec"]["resources"] = json!({"limits": {"cpu": limit}});
            pod
        };
        let errors = |mut new: Value| {
            let old = with_limit("1", "4");
            let mut errors = ErrorList::default();
            default::pod(&mut new["spec"]);
            prepare(&mut new, &old);
            validate(&mut errors, &new["spec"], &old["spec"]);
            Vec::from_iter(errors.0.iter().map(ToString::to_string))
        };
        assert_eq!(errors(with_limit("2", "4")), Vec::<String>::new());
        let rejected = "spec.resources: Forbidden: pod-level resources cannot be resized";
        assert_eq!(errors(with_limit("1", "5")), [rejected]);
    }

    #[test]
    fn changes_of_qos_class_or_other_resources_are_rejected() {
        let mut none = pod("1");
        none["spec"]["containers"][0]["resources"] = json!({});
        assert!(found(&none)[0].contains("QOS Class may not change"));
        assert!(found(&none)[1].contains("resource requests cannot be removed"));
        let mut storage = pod("1");
        storage["spec"]["containers"][0]["resources"]["requests"]["x/y"] = "1".into();
        assert!(found(&storage)[0].contains("only cpu and memory"), "{:?}", found(&storage));
    }
}
