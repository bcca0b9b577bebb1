//! Names of objects. Compose allows capitals, underscores and dots; Kubernetes does not.

pub(crate) use rkube_api::extensions::names::{MAX_NAME_LEN, digest, shortened, suffixed};
pub use rkube_api::extensions::names::{hashed, label_value};

use rkube_api::extensions::names::sanitize;
use std::collections::BTreeMap;

/// The namespace of a project. A name that Kubernetes rejects or reserves gets a suffix, so no two projects share one.
pub fn namespace(project: &str) -> String {
    let is_reserved = project == "default" || project.starts_with("kube-");
    if is_reserved { hashed(project) } else { label_value(project) }
}

/// The name of a claim, Secret or ConfigMap that the user creates for an `external` definition.
pub fn external(name: &str) -> String {
    let parts = name.split('.').map(sanitize).filter(|part| !part.is_empty());
    Vec::from_iter(parts).join(".")
}

/// The name that Docker gives a service's container; `number` counts from 1.
pub fn container(project: &str, service: &str, number: u32) -> String {
    format!("{project}-{service}-{number}")
}

/// The claim into which a source is uploaded if a container may write to it. `origin` is its relative path.
pub fn shared_upload(origin: &str) -> String {
    hashed(&format!("files {origin}"))
}

/// What distinguishes the claim of a bind mount's source, which has this relative path, from all other claims.
pub fn bind_origin(path: &str) -> String {
    format!("bind {path}")
}

/// Whether a Secret or ConfigMap can have this key.
pub(crate) fn is_data_key(key: &str) -> bool {
    rkube_api::extensions::docker::is_host_name(key) && key != "." && !key.starts_with("..")
}

/// The name of the Service for a workload's published ports.
pub(crate) fn published(workload: &str) -> String {
    format!("{workload}-published")
}

/// Whether the objects of two services would have the same name, so that both need a suffix.
pub fn may_collide(first: &str, second: &str) -> bool {
    let [first, second] = [first, second].map(|name| shortened(name, MAX_NAME_LEN));
    first == second || published(&first) == second || first == published(&second)
}

/// Distinct object names. If several names would get the same one, each gets a suffix, so that none takes over the
/// object of another.
pub(crate) fn distinct<'a>(names: impl IntoIterator<Item = &'a str>) -> BTreeMap<&'a str, String> {
    let plain = BTreeMap::from_iter(names.into_iter().map(|n| (n, shortened(n, MAX_NAME_LEN))));
    let mut uses = BTreeMap::<String, usize>::new();
    for name in plain.values().flat_map(|name| [name.clone(), published(name)]) {
        *uses.entry(name).or_default() += 1;
    }
    let unique = |(name, short): (&'a str, String)| match uses[&short] {
        1 => (name, short),
        _ => (name, hashed(name)),
    };
    plain.into_iter().map(unique).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn projects_never_share_a_namespace_or_get_a_reserved_one() {
        assert_eq!(namespace("shop"), "shop");
        assert_eq!(namespace("2048"), "2048");
        assert!(namespace("my_shop").starts_with("my-shop-"));
        assert_ne!(namespace("kube-system"), "kube-system");
        assert_ne!(namespace("default"), "default");
        let long = "a".repeat(70);
        assert!(namespace(&long).len() <= 63);
        assert_ne!(namespace(&long), namespace(&format!("{long}b")));
    }

    #[test]
    fn names_get_a_suffix_only_on_collision() {
        let names = distinct(["My_App.v2", "3d", "_", "a_b", "a-b", "web", "web-published"]);
        assert_eq!([&names["My_App.v2"], &names["3d"], &names["_"]], ["my-app-v2", "x-3d", "x"]);
        assert!(names["a_b"].starts_with("a-b-") && names["a-b"].starts_with("a-b-"));
        assert_ne!(names["a_b"], names["a-b"]);
        assert_ne!(published(&names["web"]), names["web-published"]);
    }
}
