//! Tests of the tester of routes.

use super::harness::{Harness, named};
use rkube_net::services::AppProtocol;
use rkube_wire::routes::{RouteOutcome, RouteTest};

fn app() -> RouteTest {
    RouteTest {
        is_secure: true,
        host: "app.example".into(),
        path: "/".into(),
        ingress: "app".into(),
        service: "app".into(),
        port: 80,
    }
}

#[tokio::test]
async fn only_the_expected_backend_of_the_namespace_counts() {
    let harness = Harness::with(&[named("app").await], AppProtocol::Plain);
    for (namespace, test, expected) in [
        ("shop", app(), RouteOutcome::Served { status: 200, firewall: None }),
        ("other", app(), RouteOutcome::Taken),
        ("shop", RouteTest { host: "other.example".into(), ..app() }, RouteOutcome::NotRouted),
        ("shop", RouteTest { ingress: "newer".into(), ..app() }, RouteOutcome::NotRouted),
        ("shop", RouteTest { port: 81, ..app() }, RouteOutcome::NotRouted),
    ] {
        assert_eq!(harness.proxy.tester().test(namespace.into(), test).await, expected);
    }
}

#[tokio::test]
async fn missing_endpoints_are_reported() {
    let harness = Harness::with(&[], AppProtocol::Plain);
    assert_eq!(harness.proxy.tester().test("shop".into(), app()).await, RouteOutcome::NoEndpoints);
}
