//! Examines a namespace or the cluster, including the custom resources that the server has.

use crate::cluster::Options;
use crate::engine;
use crate::report::Report;
use crate::source::Source;
use rkube_api::discovery::ApiResource;
use std::collections::BTreeMap;

/// The group of rkube's built-in kinds, one of which is a view of all pods.
const OWN_GROUP: &str = "rkube.dev";

/// Finds everything that is wrong in the namespace `scope`, or in the cluster. `resources` is the result of API
/// discovery, with the preferred version of each resource first.
pub async fn survey(
    source: &impl Source,
    scope: Option<&str>,
    resources: &[ApiResource],
    options: &Options,
) -> Report {
    let is_custom = |resource: &&ApiResource| {
        resource.group.contains('.')
            && !resource.group.ends_with(".k8s.io")
            && resource.group != OWN_GROUP
            && resource.verbs.iter().any(|verb| verb == "watch")
            && (resource.namespaced || scope.is_none())
    };
    let mut custom = BTreeMap::new();
    for resource in resources.iter().filter(is_custom) {
        let name = format!("{}.{}", resource.plural, resource.group);
        custom.entry(name).or_insert_with(|| resource.collection(scope));
    }
    engine::survey(source, scope.unwrap_or_default(), &Vec::from_iter(custom), options).await
}
