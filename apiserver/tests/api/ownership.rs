//! Concurrent claims to hosts and shared networks. A validating webhook pauses requests between their check and their
//! write.

use crate::common::hooks::{HookServer, allowed};
use crate::common::{ApiResponse, Client, Harness, soon};
use crate::webhooks::{VALIDATING, rule, validating};
use parking_lot::Mutex;
use rkube_api::extensions::compose::SHARED_NETWORK;
use rkube_api::extensions::docker::NETWORK_ALIASES;
use rkube_api::extensions::ownership::ADMISSIONS;
use serde_json::{Value, json};
use std::sync::Arc;
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, block_in_place};

const MERGE_PATCH: &str = "application/merge-patch+json";

/// A cluster with the namespaces `shop` and `blog`. Each has a user of the same name.
struct Tenants {
    harness: Harness,
    webhook: HookServer,
    /// If set, the webhook's next call sends a handle to it, and responds once the handle is dropped.
    next_pause: Arc<Mutex<Option<oneshot::Sender<oneshot::Sender<()>>>>>,
}

/// A request that has passed the check of its claims.
struct Paused {
    handle: oneshot::Sender<()>,
    response: JoinHandle<ApiResponse>,
}

impl Paused {
    async fn resume(self) -> ApiResponse {
        drop(self.handle);
        soon(self.response).await.unwrap()
    }
}

impl Tenants {
    async fn start() -> Self {
        let next_pause = Arc::new(Mutex::new(None::<oneshot::Sender<_>>));
        let requested_pause = Arc::clone(&next_pause);
        let webhook = HookServer::start(move |review| {
            let (handle, dropped) = oneshot::channel();
            let pause = requested_pause.lock().take();
            if let Some(pause) = pause {
                pause.send(handle).unwrap();
                block_in_place(|| dropped.blocking_recv()).unwrap_err();
            }
            allowed(&review, &[])
        })
        .await;
        let tenants = Tenants { harness: Harness::start().await, webhook, next_pause };
        let admin = tenants.harness.admin();
        for name in ["shop", "blog"] {
            let namespace = json!({"metadata": {"name": name}});
            admin.post("/api/v1/namespaces", &namespace).await.expect(201);
            let binding = json!({"metadata": {"name": name},
                "roleRef": {"kind": "ClusterRole", "name": "cluster-admin"},
                "subjects": [{"kind": "User", "name": name}]});
            let path = format!("/apis/rbac.authorization.k8s.io/v1/namespaces/{name}/rolebindings");
            admin.post(&path, &binding).await.expect(201);
        }
        let rules = ["ingresses", "networkpolicies", "services"]
            .map(|resource| rule(&["CREATE", "UPDATE"], resource));
        let tenant = json!({"key": "kubernetes.io/metadata.name", "operator": "In", "values": ["shop", "blog"]});
        let change = json!({"rules": rules, "namespaceSelector": {"matchExpressions": [tenant]}});
        admin.post(VALIDATING, &validating("pause", &tenants.webhook, change)).await.expect(201);
        tenants
    }

    fn user(&self, namespace: &str) -> Client {
        self.harness.user(namespace, None)
    }

    fn create(&self, namespace: &str, object: &Value) -> impl Future<Output = ApiResponse> + use<> {
        let user = self.user(namespace);
        let path = collection(namespace, object["kind"].as_str().unwrap());
        let object = object.clone();
        async move { user.post(&path, &object).await }
    }

    async fn pause(&self, request: impl Future<Output = ApiResponse> + Send + 'static) -> Paused {
        let (pause, paused) = oneshot::channel();
        *self.next_pause.lock() = Some(pause);
        let mut response = tokio::spawn(request);
        tokio::select! {
            handle = paused => Paused { handle: handle.unwrap(), response },
            early = &mut response => panic!("the request did not reach the webhook: {early:?}"),
        }
    }
}

fn collection(namespace: &str, kind: &str) -> String {
    let (prefix, plural) = match kind {
        "Ingress" => ("apis/networking.k8s.io", "ingresses"),
        "NetworkPolicy" => ("apis/networking.k8s.io", "networkpolicies"),
        "Service" => ("api", "services"),
        "ConfigMap" => ("api", "configmaps"),
        _ => panic!("unknown kind {kind}"),
    };
    format!("/{prefix}/v1/namespaces/{namespace}/{plural}")
}

fn ingress(name: &str, host: &str) -> Value {
    json!({"kind": "Ingress", "metadata": {"name": name},
        "spec": {"ingressClassName": "rkube", "rules": [{"host": host}]}})
}

fn policy(network: &str) -> Value {
    json!({"kind": "NetworkPolicy", "metadata": {"name": network},
        "spec": {"podSelector": {"matchLabels": {format!("{SHARED_NETWORK}{network}"): ""}}}})
}

fn aliases(network: &str) -> Value {
    let aliases = json!({network: ["web"]}).to_string();
    json!({"kind": "Service",
        "metadata": {"name": network, "annotations": {NETWORK_ALIASES: aliases}},
        "spec": {"clusterIP": "None"}})
}

#[track_caller]
fn assert_owner(rejection: ApiResponse, owner: &str) {
    let message = rejection.rejected(403, "Forbidden");
    assert!(message.contains(&format!("belongs to the namespace {owner}")), "{message}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_write_gets_a_name_that_two_namespaces_found_free() {
    let tenants = Tenants::start().await;
    for (round, shop_writes_first) in [("a", true), ("b", false)] {
        let site = |prefix: &str, domain: &str| {
            ingress(&format!("{domain}-{round}"), &format!("{prefix}.{domain}.{round}"))
        };
        let network = |name: &str| format!("{name}-{round}");
        for (of_shop, of_blog) in [
            (site("www", "same"), site("www", "same")),
            (site("*", "wildcard"), site("www", "wildcard")),
            (policy(&network("same")), policy(&network("same"))),
            (policy(&network("aliased")), aliases(&network("aliased"))),
        ] {
            let shop = tenants.pause(tenants.create("shop", &of_shop)).await;
            let blog = tenants.pause(tenants.create("blog", &of_blog)).await;
            let (first, second, owner) =
                if shop_writes_first { (shop, blog, "shop") } else { (blog, shop, "blog") };
            first.resume().await.expect(201);
            assert_owner(second.resume().await, owner);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_update_does_not_get_a_host_that_was_taken_after_its_check() {
    let tenants = Tenants::start().await;
    tenants.create("shop", &ingress("web", "old.test")).await.expect(201);
    let user = tenants.user("shop");
    let path = format!("{}/web", collection("shop", "Ingress"));
    let update = async move { user.patch(&path, MERGE_PATCH, &ingress("web", "new.test")).await };
    let update = tenants.pause(update).await;
    tenants.create("blog", &ingress("web", "new.test")).await.expect(201);
    assert_owner(update.resume().await, "blog");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_namespace_does_not_regain_a_host_that_it_released_after_the_check() {
    let tenants = Tenants::start().await;
    tenants.create("shop", &ingress("old", "web.test")).await.expect(201);
    let create = tenants.pause(tenants.create("shop", &ingress("new", "web.test"))).await;
    let old = format!("{}/old", collection("shop", "Ingress"));
    tenants.user("shop").delete(&old).await.expect(200);
    tenants.create("blog", &ingress("web", "web.test")).await.expect(201);
    assert_owner(create.resume().await, "blog");
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_claims_that_do_not_compete_are_not_retried() {
    let tenants = Tenants::start().await;
    for (of_shop, namespace, other) in [
        (ingress("a", "shop.test"), "blog", ingress("a", "blog.test")),
        (ingress("b", "own.test"), "shop", ingress("c", "own.test")),
        (aliases("private"), "blog", aliases("private")),
    ] {
        let calls = tenants.webhook.calls();
        let shop = tenants.pause(tenants.create("shop", &of_shop)).await;
        tenants.create(namespace, &other).await.expect(201);
        shop.resume().await.expect(201);
        assert_eq!(tenants.webhook.calls(), calls + 2, "{of_shop}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_claim_that_comes_second_succeeds_if_the_owner_admits_it() {
    let tenants = Tenants::start().await;
    let blog = tenants.pause(tenants.create("blog", &ingress("web", "web.test"))).await;
    let admissions = json!({"kind": "ConfigMap", "metadata": {"name": ADMISSIONS},
        "data": {"host.web.test": "blog"}});
    tenants.create("shop", &admissions).await.expect(201);
    blog.resume().await.expect(201);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_history_has_no_intents() {
    let tenants = Tenants::start().await;
    tenants.create("shop", &ingress("web", "web.test")).await.expect(201);
    let history = tenants.harness.admin().get("/rkube/v1/history?unfold=true").await.text();
    assert!(history.contains("ingresses"), "{history}");
    assert!(!history.contains("claim-intents"), "{history}");
}
