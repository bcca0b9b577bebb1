//! Authentication and authorization: anonymous requests, users, nodes, join tokens and malformed paths.

use crate::common::{Harness, MAPS, PODS, config_map, node, pod};
use http::Method;
use serde_json::{Value, json};
use std::time::Duration;

#[tokio::test]
async fn anonymous_clients_see_only_health_and_version() {
    let h = Harness::start().await;
    let anonymous = h.anonymous();
    for path in ["/healthz", "/livez", "/readyz", "/version", "/rkube/v1/ca"] {
        assert_eq!(anonymous.get(path).await.status, 200, "{path}");
    }
    for path in ["/api", "/apis", MAPS, "/metrics", "/openapi/v2", "/"] {
        anonymous.get(path).await.rejected(401, "Unauthorized");
    }
    let bearer = [("authorization", "Bearer wrong")];
    anonymous.send(Method::GET, MAPS, &bearer, "").await.rejected(401, "Unauthorized");
    assert!(anonymous.get("/readyz?verbose").await.text().contains("[+]store ok"));
    h.stop().await;
}

#[tokio::test]
async fn a_user_without_permissions_gets_403() {
    let h = Harness::start().await;
    let jane = h.user("jane", None);
    let message = jane.get(PODS).await.rejected(403, "Forbidden");
    assert_eq!(
        message,
        r#"pods is forbidden: User "jane" cannot list resource "pods" in API group "" in the namespace "default""#
    );
    jane.get("/api").await.expect(200);
    let review = json!({
        "apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview",
        "spec": {"resourceAttributes": {"verb": "list", "resource": "pods", "namespace": "default"}},
    });
    let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
    assert_eq!(jane.post(path, &review).await.expect(201)["status"]["allowed"], false);
    assert_eq!(h.admin().post(path, &review).await.expect(201)["status"]["allowed"], true);
    let who = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"});
    let response = jane.post("/apis/authentication.k8s.io/v1/selfsubjectreviews", &who).await;
    assert_eq!(response.expect(201)["status"]["userInfo"]["username"], "jane");
    h.stop().await;
}

#[tokio::test]
async fn a_node_is_restricted_to_its_own_objects() {
    let h = Harness::start().await;
    let admin = h.admin();
    let n1 = h.node("n1");
    let n2 = h.node("n2");
    n1.post("/api/v1/nodes", &node("n2")).await.rejected(403, "Forbidden");
    n1.post("/api/v1/nodes", &node("n1")).await.expect(201);
    let secret =
        |name: &str| json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}});
    for name in ["mine", "other"] {
        admin.post("/api/v1/namespaces/default/secrets", &secret(name)).await.expect(201);
    }
    let mut p = pod("p");
    p["spec"]["nodeName"] = "n1".into();
    p["spec"]["volumes"] = json!([{"name": "v", "secret": {"secretName": "mine"}}]);
    admin.post(PODS, &p).await.expect(201);
    n1.get("/api/v1/namespaces/default/secrets/mine").await.expect(200);
    n1.get("/api/v1/namespaces/default/secrets/other").await.rejected(403, "Forbidden");
    n2.get("/api/v1/namespaces/default/secrets/mine").await.rejected(403, "Forbidden");
    n1.get("/api/v1/pods?fieldSelector=spec.nodeName%3Dn1").await.expect(200);
    n1.get("/api/v1/pods").await.rejected(403, "Forbidden");
    n2.get(&format!("{PODS}/p")).await.rejected(403, "Forbidden");
    let status = json!({"status": {"phase": "Running"}});
    let merge = "application/merge-patch+json";
    n2.patch(&format!("{PODS}/p/status"), merge, &status).await.rejected(403, "Forbidden");
    let done = n1.patch(&format!("{PODS}/p/status"), merge, &status).await.expect(200);
    assert_eq!(done["status"]["phase"], "Running");
    for taken in [
        json!({"labels": {"app": "q"}}),
        json!({"ownerReferences": [
        {"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "u"}]}),
    ] {
        let patch = json!({"metadata": taken});
        let response = n1.patch(&format!("{PODS}/p/status"), merge, &patch).await;
        // The patch is either denied or accepted without the change.
        if response.status != 403 {
            let metadata = response.expect(200)["metadata"].clone();
            assert_eq!(
                (&metadata["labels"]["app"], &metadata["ownerReferences"]),
                (&json!("p"), &Value::Null)
            );
        }
    }
    let label = json!({"metadata": {"labels": {"node-restriction.kubernetes.io/x": "y"}}});
    n1.patch("/api/v1/nodes/n1", merge, &label).await.rejected(403, "Forbidden");
    let taint = json!({"spec": {"taints": [{"key": "a", "effect": "NoSchedule"}]}});
    n1.patch("/api/v1/nodes/n1", merge, &taint).await.rejected(403, "Forbidden");
    let fine = json!({"metadata": {"labels": {"mine": "x"}}});
    n1.patch("/api/v1/nodes/n1", merge, &fine).await.expect(200);
    n2.delete(&format!("{PODS}/p")).await.rejected(403, "Forbidden");
    h.stop().await;
}

/// Each node serves every Ingress of rkube's class, so it may read their certificates, but no other Secret.
#[tokio::test]
async fn a_node_reads_the_certificates_of_ingresses_that_it_serves() {
    let h = Harness::start().await;
    let admin = h.admin();
    let n1 = h.node("n1");
    let networking = "/apis/networking.k8s.io/v1";
    let secrets = "/api/v1/namespaces/default/secrets";
    let ingresses = format!("{networking}/namespaces/default/ingresses");
    let classes = format!("{networking}/ingressclasses");
    let ours = admin.get(&format!("{classes}/rkube")).await.expect(200);
    assert_eq!(ours["spec"]["controller"], "rkube.dev/ingress");
    let foreign =
        json!({"metadata": {"name": "nginx"}, "spec": {"controller": "k8s.io/ingress-nginx"}});
    admin.post(&classes, &foreign).await.expect(201);
    admin.post("/api/v1/nodes", &node("n1")).await.expect(201);
    for name in ["web", "old", "theirs", "other", "implicit", "users"] {
        admin.post(secrets, &json!({"metadata": {"name": name}})).await.expect(201);
    }
    let ingress = |name: &str, class: Option<&str>| {
        let backend = json!({"service": {"name": "other", "port": {"number": 80}}});
        json!({"metadata": {"name": name}, "spec": {"ingressClassName": class,
            "defaultBackend": backend, "tls": [{"secretName": name}]}})
    };
    let mut old = ingress("old", None);
    old["metadata"]["annotations"] = json!({"kubernetes.io/ingress.class": "rkube"});
    let created = admin.post(&ingresses, &ingress("web", None)).await.expect(201);
    assert_eq!(created["spec"]["ingressClassName"], "rkube", "it is the default");
    let mut implicit = ingress("implicit", Some("traefik"));
    implicit["metadata"]["annotations"] =
        json!({"nginx.ingress.kubernetes.io/auth-secret": "default/users"});
    for ingress in [old, implicit, ingress("theirs", Some("nginx"))] {
        admin.post(&ingresses, &ingress).await.expect(201);
    }
    let watch = format!("{secrets}?fieldSelector=metadata.name%3Dweb");
    for path in ["web", "old", "implicit", "users"]
        .map(|name| format!("{secrets}/{name}"))
        .into_iter()
        .chain([watch])
    {
        n1.get(&path).await.expect(200);
    }
    for name in ["theirs", "other", "none", ""] {
        n1.get(&format!("{secrets}/{name}")).await.rejected(403, "Forbidden");
    }
    let merge = "application/merge-patch+json";
    let label = json!({"metadata": {"labels":
        {"node.kubernetes.io/exclude-from-external-load-balancers": ""}}});
    admin.patch("/api/v1/nodes/n1", merge, &label).await.expect(200);
    n1.get(&format!("{secrets}/web")).await.rejected(403, "Forbidden");
    h.stop().await;
}

/// The permissions that an agent needs for CSI volumes.
#[tokio::test]
async fn a_node_accesses_only_the_objects_of_its_volumes() {
    let h = Harness::start().await;
    let admin = h.admin();
    let n1 = h.node("n1");
    let n2 = h.node("n2");
    let storage = "/apis/storage.k8s.io/v1";
    let merge = "application/merge-patch+json";
    let named = |name: &str, spec: Value| json!({"metadata": {"name": name}, "spec": spec});
    let claims = "/api/v1/namespaces/default/persistentvolumeclaims";
    let secrets = "/api/v1/namespaces/kube-system/secrets";
    let source = json!({"driver": "d.example.com", "volumeHandle": "h",
        "nodeStageSecretRef": {"name": "key", "namespace": "kube-system"}});
    let volume = json!({"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"},
        "storageClassName": "", "csi": source,
        "claimRef": {"namespace": "default", "name": "data"}});
    let claim = json!({"accessModes": ["ReadWriteOnce"], "storageClassName": "",
        "volumeName": "v", "resources": {"requests": {"storage": "1Gi"}}});
    let attachment = json!({"attacher": "d.example.com", "nodeName": "n1",
        "source": {"persistentVolumeName": "v"}});
    let mut pod = pod("p");
    pod["spec"]["nodeName"] = "n1".into();
    pod["spec"]["volumes"] = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]);
    for (path, object) in [
        ("/api/v1/nodes", node("n1")),
        (secrets, json!({"metadata": {"name": "key"}})),
        (secrets, json!({"metadata": {"name": "other"}})),
        ("/api/v1/persistentvolumes", named("v", volume)),
        (claims, named("data", claim)),
        (&format!("{storage}/volumeattachments"), named("a", attachment)),
        (PODS, pod),
    ] {
        admin.post(path, &object).await.expect(201);
    }
    for path in [format!("{storage}/volumeattachments/a"), format!("{secrets}/key")] {
        n1.get(&path).await.expect(200);
        n2.get(&path).await.rejected(403, "Forbidden");
    }
    n1.get(&format!("{secrets}/other")).await.rejected(403, "Forbidden");

    let status = format!("{claims}/data/status");
    let grown = json!({"status": {"capacity": {"storage": "2Gi"}}});
    n1.patch(&status, merge, &grown).await.expect(200);
    n2.patch(&status, merge, &grown).await.rejected(403, "Forbidden");
    let lost = json!({"status": {"phase": "Lost"}});
    n1.patch(&status, merge, &lost).await.rejected(403, "Forbidden");

    // A node gets a token only for the audience that the volume's driver specifies.
    let uid = admin.get(&format!("{PODS}/p")).await.expect(200)["metadata"]["uid"].clone();
    let token = |audience: &str| {
        let bound = json!({"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": uid});
        json!({"spec": {"audiences": [audience], "boundObjectRef": bound}})
    };
    let tokens = "/api/v1/namespaces/default/serviceaccounts/default/token";
    n1.post(tokens, &token("vault")).await.rejected(403, "Forbidden");
    let driver = named("d.example.com", json!({"tokenRequests": [{"audience": "vault"}]}));
    admin.post(&format!("{storage}/csidrivers"), &driver).await.expect(201);
    n1.post(tokens, &token("vault")).await.expect(201);
    n1.post(tokens, &token("other")).await.rejected(403, "Forbidden");

    let csi_nodes = format!("{storage}/csinodes");
    n1.post(&csi_nodes, &named("n2", json!({"drivers": []}))).await.rejected(403, "Forbidden");
    n1.post(&csi_nodes, &named("n1", json!({"drivers": []}))).await.expect(201);
    let driver = json!({"spec": {"drivers": [{"name": "d.example.com", "nodeID": "i-1"}]}});
    n1.patch(&format!("{csi_nodes}/n1"), merge, &driver).await.expect(200);
    n2.patch(&format!("{csi_nodes}/n1"), merge, &driver).await.rejected(403, "Forbidden");
    h.stop().await;
}

#[tokio::test]
async fn joining_requires_a_valid_token() {
    let h = Harness::start().await;
    let anonymous = h.anonymous();
    let created = h.admin().post("/rkube/v1/tokens", &json!({"ttlSeconds": 60})).await.expect(201);
    let text = created["token"].as_str().unwrap().to_owned();
    let (token, hash) = text.split_once(":sha256:").unwrap();
    assert_eq!(hash, h.server.pki().ca_hash().unwrap());
    assert_eq!(anonymous.get("/rkube/v1/ca").await.text(), h.server.ca_pem());
    let key = rkube_apiserver::pki::private_key::generate().unwrap();
    let csr = rcgen::CertificateParams::default().serialize_request(&key).unwrap().pem().unwrap();
    let body =
        |name: &str| json!({"nodeName": name, "addresses": ["127.0.0.1"], "csr": csr}).to_string();
    let join = async |token: &str, name: &str| {
        let bearer = format!("Bearer {token}");
        let headers = [("authorization", bearer.as_str())];
        anonymous.send(Method::POST, "/rkube/v1/join", &headers, body(name)).await
    };
    let last = if token.ends_with('x') { "y" } else { "x" };
    let wrong = format!("{}{last}", &token[..token.len() - 1]);
    join(&wrong, "n1").await.rejected(401, "Unauthorized");
    join("", "n1").await.rejected(401, "Unauthorized");
    join("a.b", "n1").await.rejected(401, "Unauthorized");
    join(token, "Bad Name").await.rejected(422, "Invalid");
    for _ in 0..2 {
        let response = join(token, "n1").await.expect(201);
        assert_eq!(response["clusterDNS"], "10.43.0.10");
        assert_eq!(response["clusterID"].as_str().unwrap().len(), 36);
        let pair = rkube_apiserver::pki::Pair {
            certificate: response["certificate"].as_str().unwrap().into(),
            key: key.serialize_pem(),
        };
        let node = h.client(Some(pair));
        node.get("/api/v1/nodes/n1").await.rejected(404, "NotFound");
        node.get("/api/v1/pods").await.rejected(403, "Forbidden");
    }
    let expired = h.server.create_token(Duration::ZERO).await.unwrap();
    join(expired.split(':').next().unwrap(), "n1").await.rejected(401, "Unauthorized");
    h.node("n1").post("/rkube/v1/tokens", &json!({})).await.rejected(403, "Forbidden");
    h.stop().await;
}

#[tokio::test]
async fn ambiguous_and_unknown_paths_are_rejected() {
    let h = Harness::start().await;
    let admin = h.admin();
    for path in [
        "/api/v1/namespaces/../secrets",
        "/api/v1/namespaces/%2e%2e/secrets",
        "/api/v1//pods",
        "/api/v1/namespaces/default%2fsecrets/x",
    ] {
        admin.get(path).await.rejected(400, "BadRequest");
    }
    admin.get("/api/v1/foos").await.rejected(404, "NotFound");
    assert_eq!(admin.get("/apis/a.b/v1").await.status, 404);
    admin.put(MAPS, &config_map("x")).await.rejected(405, "MethodNotAllowed");
    h.stop().await;
}

#[tokio::test]
async fn restart_preserves_objects_and_the_ca() {
    let h = Harness::start().await;
    h.admin().post(MAPS, &config_map("kept")).await.expect(201);
    let ca = h.server.ca_pem();
    let dir = h.stop().await;
    let config = rkube_apiserver::ApiServerConfig::new(dir.path());
    let server = rkube_apiserver::ApiServer::start(config).await.unwrap();
    assert_eq!(server.ca_pem(), ca);
    let request = http::Request::get(format!("{MAPS}/kept"))
        .body(http_body_util::Empty::<bytes::Bytes>::new())
        .unwrap();
    let mut local = server.local(rkube_apiserver::Identity::component("test"));
    let response = tower::Service::call(&mut local, request).await.unwrap();
    assert_eq!(response.status(), 200);
    server.shutdown().await;
}
