//! Serves the facts about a pod or a route that only a node knows.

use super::handler::{Body, Query, Shared, json, text};
use http::{Response, StatusCode};
use rkube_wire::diagnostics::PodDiagnostics;
use rkube_wire::routes::TEST_PARAMETER;

/// Tests a route of an Ingress in `namespace`.
pub async fn test_route(shared: &Shared, namespace: &str, query: &Query) -> Response<Body> {
    match serde_json::from_str(query.get(TEST_PARAMETER).unwrap_or_default()) {
        Ok(test) => json(&shared.context.network.test_route(namespace, test).await),
        Err(error) => text(StatusCode::BAD_REQUEST, format!("invalid test: {error}\n")),
    }
}

pub async fn logged_requests(shared: &Shared, namespace: &str, site: &str) -> Response<Body> {
    match shared.context.network.logged_requests(namespace, site).await {
        Ok(requests) => json(&requests),
        Err(error) => text(StatusCode::BAD_GATEWAY, format!("the proxy has failed: {error:#}\n")),
    }
}

/// The pod is selected by UID, because the node may still know an earlier pod of the same name.
pub async fn serve(shared: &Shared, uid: &str) -> Response<Body> {
    let Some(pod) = shared.context.known.get(uid) else {
        return text(StatusCode::NOT_FOUND, "the node does not know this pod yet\n");
    };
    let context = &shared.context;
    let cgroup = context.config.cgroup_of(uid);
    let (sockets, similar_images) = tokio::join!(
        context.sockets(&pod),
        context.diagnostics.similar_images(&pod, &context.images),
    );
    let oom_kills = context.diagnostics.oom_kills(&pod, &context.cgroups, &cgroup);
    let sockets_at_kill = context.diagnostics.sockets_at_kill(&pod);
    json(&PodDiagnostics {
        uid: uid.to_owned(),
        sockets,
        sockets_at_kill,
        probe_failures: context.diagnostics.probe_failures(&pod),
        oom_kills,
        similar_images,
    })
}
