//! Authorization: `system:masters`, the node authorizer, then RBAC.
//!
//! `system:masters` may do everything. A node may do what its kubelet and its proxy need, on its own objects only. All
//! other permissions come from roles and bindings ([`crate::authz::rbac`]).

mod attributes;
mod authorizer;
pub mod rbac;

pub use attributes::Attributes;
pub use authorizer::Authorizer;
use rkube_api::extensions::docker::LOCALHOST_PORTS;

use crate::identity::{Identity, MASTERS};
use crate::storage::graph::NodeGraph;
use rbac::Index;
use rkube_api::authority::ROOT_CA;
use rkube_api::extensions::{acme, balancer, coredns, images};
use rkube_api::gateway::{self, Kind};
use rkube_api::selector::FieldSelector;
use rkube_api::{ApiError, Reason};

/// The ConfigMaps that every node may read, as namespace and name. They configure cluster DNS and the load balancer
/// addresses, and list the shared images, the ACME challenges and the ports of `rkube up`.
const NODE_READABLE_CONFIG_MAPS: [(&str, &str); 6] = [
    ("kube-system", "kube-dns"),
    coredns::CONFIG_MAP,
    balancer::SETTINGS,
    images::CONFIG_MAP,
    acme::HOSTS,
    LOCALHOST_PORTS,
];

/// Authorizes a request and returns the reason for allowing it, which may be empty.
///
/// # Errors
///
/// The reason for the denial, which follows the `cannot …` of the 403 message. It may be empty.
pub fn authorize(
    identity: &Identity,
    request: &Attributes<'_>,
    graph: &dyn NodeGraph,
    roles: &Index,
) -> Result<String, String> {
    if identity.is_in(MASTERS) {
        return Ok(String::new());
    }
    let by_node = match identity.node_name() {
        Some(node) if request.is_resource => authorize_node(node, request, graph),
        _ => Err(String::new()),
    };
    let Err(why_no_node) = by_node else { return Ok(String::new()) };
    roles.authorize(identity, request).map_err(|why| match (why_no_node.as_str(), why.as_str()) {
        ("", _) => why,
        (_, "") => why_no_node,
        _ => format!("{why_no_node}\n{why}"),
    })
}

fn authorize_node(
    node: &str,
    request: &Attributes<'_>,
    graph: &dyn NodeGraph,
) -> Result<(), String> {
    let reads = matches!(request.verb, "get" | "list" | "watch");
    let allowed = match (request.group, request.resource) {
        // Nodes copy shared images from each other. The rest of an agent's API can run commands.
        ("", "nodes") if request.subresource == "proxy" => {
            request.verb == "get" && images::is_blob_path(request.path)
        }
        ("", "nodes") => return own_node(node, request),
        ("", "pods") => return own_pods(node, request, graph),
        ("", "secrets" | "configmaps" | "serviceaccounts") => {
            return referenced(node, request, graph);
        }
        ("", "persistentvolumeclaims" | "persistentvolumes") => {
            return mounted(node, request, graph);
        }
        ("coordination.k8s.io", "leases") => return own_lease(node, request),
        ("" | "events.k8s.io", "events") => matches!(request.verb, "create" | "patch" | "update"),
        ("", "services") | ("discovery.k8s.io", "endpointslices") => reads,
        ("", "namespaces") | ("rkube.dev", "members") => reads,
        // A node sees only the fields of other nodes' pods that NetworkPolicies need.
        ("networking.k8s.io", "networkpolicies") | ("rkube.dev", "pods") => reads,
        ("node.k8s.io", "runtimeclasses") | ("certificates.k8s.io", "clustertrustbundles") => reads,
        ("storage.k8s.io", "csidrivers") => reads,
        ("networking.k8s.io", "ingresses" | "ingressclasses") => {
            reads && request.subresource.is_empty()
        }
        (gateway::GROUP, plural) => reads && Kind::ALL.iter().any(|kind| kind.plural() == plural),
        // A node uses these to detect that the Gateway API is installed.
        ("apiextensions.k8s.io", "customresourcedefinitions") => {
            reads && Kind::ALL.iter().any(|kind| kind.definition() == request.name)
        }
        ("storage.k8s.io", "csinodes") => return own_csi_node(node, request),
        ("storage.k8s.io", "volumeattachments") => return mounted(node, request, graph),
        ("resource.k8s.io", "resourceclaims") => return mounted(node, request, graph),
        // Drivers publish their own slices. A node only deletes those of a driver that has gone.
        ("resource.k8s.io", "resourceslices") => {
            request.verb == "deletecollection" && selects_own(node, request)
        }
        ("authentication.k8s.io", "tokenreviews") => request.verb == "create",
        ("authorization.k8s.io", "subjectaccessreviews" | "localsubjectaccessreviews") => {
            request.verb == "create"
        }
        ("certificates.k8s.io", "certificatesigningrequests") => {
            request.subresource.is_empty() && (reads || request.verb == "create")
        }
        _ => false,
    };
    if allowed { Ok(()) } else { Err(String::new()) }
}

fn own_node(node: &str, request: &Attributes<'_>) -> Result<(), String> {
    let verb_fits = match request.subresource {
        "" => matches!(request.verb, "get" | "list" | "watch" | "create" | "update" | "patch"),
        "status" => matches!(request.verb, "get" | "update" | "patch"),
        _ => false,
    };
    if !verb_fits {
        return Err(String::new());
    }
    // A node builds its routes from the addresses and pod CIDRs of all nodes. The name of a create is in the body, so
    // admission compares it with the node's name.
    let reads = request.subresource.is_empty() && matches!(request.verb, "get" | "list" | "watch");
    if request.name == node || reads || request.verb == "create" {
        Ok(())
    } else {
        Err(format!("node {node:?} can only change its own Node object"))
    }
}

/// Whether a collection request selects only objects on the node.
fn selects_own(node: &str, request: &Attributes<'_>) -> bool {
    let selector = FieldSelector::parse(request.field_selector);
    selector.is_ok_and(|selector| selector.exact("spec.nodeName") == Some(node))
}

fn own_pods(node: &str, request: &Attributes<'_>, graph: &dyn NodeGraph) -> Result<(), String> {
    match (request.verb, request.subresource) {
        ("list" | "watch", "") => {
            if selects_own(node, request) {
                Ok(())
            } else {
                Err("can only list/watch pods with spec.nodeName field selector".into())
            }
        }
        ("get" | "delete", "") | ("get" | "update" | "patch", "status") => {
            if graph.is_bound(node, request.namespace, request.name) {
                Ok(())
            } else {
                Err(format!("no relationship found between node {node:?} and this object"))
            }
        }
        _ => Err(String::new()),
    }
}

fn referenced(node: &str, request: &Attributes<'_>, graph: &dyn NodeGraph) -> Result<(), String> {
    let token = (request.resource, request.subresource) == ("serviceaccounts", "token");
    if token && request.verb == "create" && !request.name.is_empty() {
        // The handler checks that the body binds the token to a pod on this node.
        return if graph.is_referenced(node, request.resource, request.namespace, request.name) {
            Ok(())
        } else {
            Err(format!("no relationship found between node {node:?} and this object"))
        };
    }
    let verb_fits =
        matches!(request.verb, "get" | "list" | "watch") && request.subresource.is_empty();
    if !verb_fits {
        return Err("can only read resources of this type".into());
    }
    if request.name.is_empty() || request.namespace.is_empty() {
        return Err("can only read namespaced object of this type".into());
    }
    let are_settings = NODE_READABLE_CONFIG_MAPS.contains(&(request.namespace, request.name));
    if request.resource == "configmaps" && (request.name == ROOT_CA || are_settings) {
        return Ok(());
    }
    if request.resource == "secrets"
        && (request.namespace, request.name) == rkube_wire::logins::KEY_SECRET
    {
        return Ok(());
    }
    if graph.is_referenced(node, request.resource, request.namespace, request.name) {
        Ok(())
    } else {
        Err(format!("no relationship found between node {node:?} and this object"))
    }
}

/// A node may read only the claims, volumes and attachments of its pods. It may also watch a single
/// PersistentVolumeClaim and update its status during a resize.
fn mounted(node: &str, request: &Attributes<'_>, graph: &dyn NodeGraph) -> Result<(), String> {
    let verb_fits = match (request.resource, request.subresource) {
        ("persistentvolumeclaims", "") if !request.name.is_empty() => {
            matches!(request.verb, "get" | "list" | "watch")
        }
        (_, "") => request.verb == "get",
        ("persistentvolumeclaims", "status") => matches!(request.verb, "get" | "update" | "patch"),
        _ => false,
    };
    if !verb_fits {
        return Err("can only get individual resources of this type".into());
    }
    if graph.is_referenced(node, request.resource, request.namespace, request.name) {
        Ok(())
    } else {
        Err(format!("no relationship found between node {node:?} and this object"))
    }
}

fn own_csi_node(node: &str, request: &Attributes<'_>) -> Result<(), String> {
    let verb_fits = matches!(request.verb, "get" | "create" | "update" | "patch" | "delete");
    if !verb_fits || !request.subresource.is_empty() {
        return Err("can only get, create, update, patch, or delete a CSINode".into());
    }
    // The name of a create is in the body, so admission compares it with the node's name.
    if request.name == node || request.verb == "create" {
        Ok(())
    } else {
        Err("can only access CSINode with the same name as the requesting node".into())
    }
}

fn own_lease(node: &str, request: &Attributes<'_>) -> Result<(), String> {
    let verb_fits =
        matches!(request.verb, "get" | "create" | "update" | "patch" | "delete" | "list" | "watch");
    if !verb_fits || request.namespace != "kube-node-lease" {
        return Err("can only access leases in the \"kube-node-lease\" system namespace".into());
    }
    // The name of a create is in the body, so admission compares it with the node's name.
    if request.name == node || request.verb == "create" {
        Ok(())
    } else {
        Err("can only access node lease with the same name as the requesting node".into())
    }
}

/// The 403 error, with upstream's message.
pub fn forbidden(identity: &Identity, request: &Attributes<'_>, why: &str) -> ApiError {
    let tail = if why.is_empty() { String::new() } else { format!(": {why}") };
    if !request.is_resource {
        return ApiError::new(
            Reason::Forbidden,
            format!(
                "forbidden: User {:?} cannot {} path {:?}{tail}",
                identity.user, request.verb, request.path
            ),
        );
    }
    let resource = if request.subresource.is_empty() {
        request.resource.to_owned()
    } else {
        format!("{}/{}", request.resource, request.subresource)
    };
    let place = if request.namespace.is_empty() {
        "at the cluster scope".to_owned()
    } else {
        format!("in the namespace {:?}", request.namespace)
    };
    let why = format!(
        "User {:?} cannot {} resource {resource:?} in API group {:?} {place}{tail}",
        identity.user, request.verb, request.group
    );
    ApiError::forbidden(request.group, request.resource, request.name, why)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::query::Query;
    use crate::http::request_info::parse;
    use http::Method;

    /// A fake graph in which node `n1` runs pod `a/p`, which references the object `a/x` of each kind.
    struct FakeGraph;

    impl NodeGraph for FakeGraph {
        fn is_bound(&self, node: &str, namespace: &str, pod: &str) -> bool {
            (node, namespace, pod) == ("n1", "a", "p")
        }

        fn is_referenced(&self, node: &str, _: &str, namespace: &str, name: &str) -> bool {
            (node, name) == ("n1", "x") && matches!(namespace, "a" | "")
        }
    }

    fn allowed(identity: &Identity, method: Method, uri: &str) -> bool {
        let (path, query) = uri.split_once('?').unwrap_or((uri, ""));
        let query = Query::parse(query);
        let info = parse(&method, path, &query).unwrap();
        let selector = query.get("fieldSelector").unwrap_or("");
        let roles = Index::of(&crate::authz::rbac::defaults::objects());
        authorize(identity, &Attributes::of(&info, selector), &FakeGraph, &roles).is_ok()
    }

    #[test]
    fn node_can_access_only_its_own_objects() {
        let node = Identity::node("n1");
        let yes = [
            (Method::GET, "/api/v1/nodes/n1"),
            (Method::PATCH, "/api/v1/nodes/n1/status"),
            (Method::POST, "/api/v1/nodes"),
            (Method::GET, "/api/v1/nodes?watch=1&fieldSelector=metadata.name%3Dn1"),
            (Method::GET, "/api/v1/pods?fieldSelector=spec.nodeName%3Dn1"),
            (Method::GET, "/api/v1/namespaces/a/pods/p"),
            (Method::DELETE, "/api/v1/namespaces/a/pods/p"),
            (Method::PATCH, "/api/v1/namespaces/a/pods/p/status"),
            (Method::GET, "/api/v1/namespaces/a/secrets/x"),
            (Method::GET, "/api/v1/namespaces/a/configmaps/kube-root-ca.crt"),
            (Method::GET, "/api/v1/namespaces/kube-system/configmaps/kube-dns"),
            (Method::GET, "/api/v1/namespaces/kube-system/configmaps/coredns-custom"),
            (Method::GET, "/api/v1/namespaces/kube-system/configmaps/load-balancer"),
            (Method::GET, "/api/v1/namespaces/a/persistentvolumeclaims/x"),
            (
                Method::GET,
                "/api/v1/namespaces/a/persistentvolumeclaims?watch=1&fieldSelector=metadata.name%3Dx",
            ),
            (Method::GET, "/api/v1/persistentvolumes/x"),
            (Method::PATCH, "/api/v1/namespaces/a/persistentvolumeclaims/x/status"),
            (Method::GET, "/apis/storage.k8s.io/v1/csidrivers/d"),
            (Method::PATCH, "/apis/storage.k8s.io/v1/csinodes/n1"),
            (Method::POST, "/apis/storage.k8s.io/v1/csinodes"),
            (Method::GET, "/apis/storage.k8s.io/v1/volumeattachments/x"),
            (Method::GET, "/apis/node.k8s.io/v1/runtimeclasses/gvisor"),
            (Method::PUT, "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/n1"),
            (Method::POST, "/api/v1/namespaces/a/events"),
            (Method::GET, "/api/v1/services?watch=1"),
            (Method::GET, "/apis/networking.k8s.io/v1/ingresses?watch=1"),
            (Method::GET, "/apis/networking.k8s.io/v1/ingressclasses"),
            (Method::GET, "/api/v1/nodes?watch=1"),
            (Method::GET, "/apis/rkube.dev/v1/members"),
            (Method::GET, "/apis/rkube.dev/v1/pods?watch=1"),
            (Method::GET, "/apis/networking.k8s.io/v1/networkpolicies?watch=1"),
            (Method::GET, "/apis"),
        ];
        for (method, uri) in yes {
            assert!(allowed(&node, method, uri), "{uri}");
        }
        let no = [
            (Method::PATCH, "/api/v1/nodes/n2"),
            (Method::GET, "/api/v1/nodes/n2/proxy/pods"),
            (Method::DELETE, "/api/v1/nodes/n1"),
            (Method::DELETE, "/apis/rkube.dev/v1/members/m1"),
            (Method::DELETE, "/apis/rkube.dev/v1/namespaces/a/pods/p"),
            (Method::PATCH, "/api/v1/nodes/n2/status"),
            (Method::GET, "/api/v1/pods"),
            (Method::GET, "/api/v1/pods?fieldSelector=spec.nodeName%3Dn2"),
            (Method::GET, "/api/v1/namespaces/a/pods/q"),
            (Method::POST, "/api/v1/namespaces/a/pods"),
            (Method::PATCH, "/api/v1/namespaces/a/pods/p"),
            (Method::POST, "/api/v1/namespaces/a/pods/p/exec"),
            (Method::GET, "/api/v1/namespaces/a/secrets"),
            (Method::GET, "/api/v1/secrets"),
            (Method::GET, "/api/v1/namespaces/a/secrets/y"),
            (Method::PUT, "/api/v1/namespaces/a/secrets/x"),
            (Method::GET, "/api/v1/namespaces/a/persistentvolumeclaims"),
            (Method::GET, "/api/v1/persistentvolumes/y"),
            (Method::DELETE, "/api/v1/persistentvolumes/x"),
            (Method::PATCH, "/api/v1/namespaces/a/persistentvolumeclaims/x"),
            (Method::PATCH, "/api/v1/namespaces/a/persistentvolumeclaims/y/status"),
            (Method::PATCH, "/apis/storage.k8s.io/v1/csinodes/n2"),
            (Method::GET, "/apis/storage.k8s.io/v1/csinodes"),
            (Method::GET, "/apis/storage.k8s.io/v1/volumeattachments/y"),
            (Method::GET, "/apis/storage.k8s.io/v1/volumeattachments"),
            (Method::PUT, "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/n2"),
            (Method::PUT, "/apis/coordination.k8s.io/v1/namespaces/default/leases/n1"),
            (Method::POST, "/apis/apps/v1/namespaces/a/deployments"),
            (Method::PATCH, "/apis/networking.k8s.io/v1/namespaces/a/ingresses/x/status"),
            (Method::DELETE, "/apis/networking.k8s.io/v1/ingressclasses/rkube"),
            // An escaped comma does not separate terms.
            (Method::GET, "/api/v1/pods?fieldSelector=metadata.name!%3Dx%5C,spec.nodeName%3Dn1"),
            (Method::POST, "/rkube/v1/tokens"),
            (Method::POST, "/rkube/v1/keys"),
            (Method::GET, "/metrics"),
        ];
        for (method, uri) in no {
            assert!(!allowed(&node, method, uri), "{uri}");
        }
    }

    #[test]
    fn node_can_read_shared_images_and_nothing_else_of_an_agent() {
        let node = Identity::node("n1");
        let digest = format!("sha256:{}", "0".repeat(64));
        let copy = images::copy_path("n2", &digest);
        let blob = format!("{copy}/{digest}");
        assert!(allowed(&node, Method::GET, &blob));
        assert!(allowed(&node, Method::GET, &images::config_map_path()));
        assert!(!allowed(&Identity::new("jane", []), Method::GET, &blob));
        assert!(!allowed(&node, Method::PUT, &images::config_map_path()));
        assert!(!allowed(&node, Method::PUT, &blob));
        let other_port = blob.replace("n2", "n2:8080");
        for path in [&copy, &other_port, &format!("{blob}/x"), &format!("{copy}/pods")] {
            assert!(!allowed(&node, Method::GET, path), "{path}");
        }
    }

    #[test]
    fn default_permissions_of_masters_users_and_anonymous() {
        let admin = Identity::new("kubernetes-admin", [MASTERS.to_owned()]);
        let user = Identity::new("jane", []);
        let anonymous = Identity::anonymous();
        assert!(allowed(&admin, Method::DELETE, "/api/v1/namespaces/a/secrets"));
        assert!(!allowed(&user, Method::GET, "/api/v1/pods"));
        assert!(allowed(
            &user,
            Method::POST,
            "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews"
        ));
        assert!(!allowed(
            &anonymous,
            Method::POST,
            "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews"
        ));
        assert!(allowed(&anonymous, Method::GET, "/readyz"));
        assert!(!allowed(&anonymous, Method::GET, "/api"));
        assert!(!allowed(&anonymous, Method::GET, "/readyzz"));
    }

    #[test]
    fn forbidden_message_matches_upstream() {
        let user = Identity::new("x", []);
        let info =
            parse(&Method::GET, "/api/v1/namespaces/default/pods", &Query::default()).unwrap();
        let error = forbidden(&user, &Attributes::of(&info, ""), "");
        assert_eq!(
            error.message,
            r#"pods is forbidden: User "x" cannot list resource "pods" in API group "" in the namespace "default""#
        );
    }
}
