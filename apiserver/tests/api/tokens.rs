//! Service account tokens and bootstrap tokens: what they authenticate as, and when they become invalid.

use crate::common::{ApiResponse, Client, Harness, PODS, pod};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use http::Method;
use serde_json::{Value, json};

const ACCOUNTS: &str = "/api/v1/namespaces/default/serviceaccounts";
const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const SELF_SUBJECT_REVIEWS: &str = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
const ISSUER: &str = "https://kubernetes.default.svc.cluster.local";

async fn request(client: &Client, account: &str, spec: Value) -> ApiResponse {
    let request =
        json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": spec});
    client.post(&format!("{ACCOUNTS}/{account}/token"), &request).await
}

async fn token(client: &Client, account: &str, spec: Value) -> String {
    let response = request(client, account, spec).await.expect(201);
    response["status"]["token"].as_str().unwrap().to_owned()
}

/// Sends a SelfSubjectReview with the token.
async fn whoami(h: &Harness, token: &str) -> ApiResponse {
    let who = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"});
    let bearer = format!("Bearer {token}");
    let headers = [("authorization", bearer.as_str()), ("content-type", "application/json")];
    h.anonymous().send(Method::POST, SELF_SUBJECT_REVIEWS, &headers, who.to_string()).await
}

async fn account(admin: &Client, name: &str) -> Value {
    let object = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": name}});
    admin.post(ACCOUNTS, &object).await.expect(201)
}

fn claims(token: &str) -> Value {
    let part = token.split('.').nth(1).unwrap();
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).unwrap()).unwrap()
}

fn bound(object: &Value, kind: &str) -> Value {
    let metadata = &object["metadata"];
    json!({"boundObjectRef": {"apiVersion": "v1", "kind": kind, "name": metadata["name"], "uid": metadata["uid"]}})
}

#[tokio::test]
async fn a_token_authenticates_as_its_account() {
    let h = Harness::start().await;
    let admin = h.admin();
    let robot = account(&admin, "robot").await;
    let response = request(&admin, "robot", json!({"expirationSeconds": 700})).await.expect(201);
    assert_eq!(response["spec"]["audiences"], json!([ISSUER]));
    let token = response["status"]["token"].as_str().unwrap();
    let payload = claims(token);
    assert_eq!((&payload["iss"], &payload["aud"]), (&json!(ISSUER), &json!([ISSUER])));
    assert_eq!(payload["sub"], "system:serviceaccount:default:robot");
    assert_eq!(payload["exp"].as_i64().unwrap() - payload["iat"].as_i64().unwrap(), 700);
    let uid = robot["metadata"]["uid"].clone();
    assert_eq!(
        payload["kubernetes.io"],
        json!({"namespace": "default", "serviceaccount": {"name": "robot", "uid": uid}})
    );
    let info = whoami(&h, token).await.expect(201)["status"]["userInfo"].clone();
    assert_eq!(info["username"], "system:serviceaccount:default:robot");
    assert_eq!(info["uid"], uid);
    assert_eq!(
        info["groups"],
        json!(["system:serviceaccounts", "system:serviceaccounts:default", "system:authenticated"])
    );
    let id = format!("JTI={}", payload["jti"].as_str().unwrap());
    assert_eq!(info["extra"]["authentication.kubernetes.io/credential-id"], json!([id]));
    // The token has only the permissions that are bound to its account.
    let bearer = format!("Bearer {token}");
    let headers = [("authorization", bearer.as_str())];
    let list = async || h.anonymous().send(Method::GET, PODS, &headers, "").await;
    list().await.rejected(403, "Forbidden");
    let group = "rbac.authorization.k8s.io";
    let object = json!({"apiVersion": format!("{group}/v1"), "kind": "RoleBinding", "metadata": {"name": "robot"},
        "roleRef": {"apiGroup": group, "kind": "ClusterRole", "name": "view"},
        "subjects": [{"kind": "ServiceAccount", "name": "robot", "namespace": "default"}]});
    admin
        .post(&format!("/apis/{group}/v1/namespaces/default/rolebindings"), &object)
        .await
        .expect(201);
    list().await.expect(200);
    // The token is invalid once the account is deleted, even if the account is recreated.
    admin.delete(&format!("{ACCOUNTS}/robot")).await.expect(200);
    list().await.rejected(401, "Unauthorized");
    account(&admin, "robot").await;
    list().await.rejected(401, "Unauthorized");
    h.stop().await;
}

#[tokio::test]
async fn invalid_tokens_are_rejected() {
    let h = Harness::start().await;
    let good = token(&h.admin(), "default", json!({})).await;
    whoami(&h, &good).await.expect(201);
    let parts: Vec<&str> = good.split('.').collect();
    let none = URL_SAFE_NO_PAD.encode(json!({"alg": "none"}).to_string());
    let mut master = claims(&good);
    master["sub"] = "system:serviceaccount:kube-system:default".into();
    let master = URL_SAFE_NO_PAD.encode(master.to_string());
    let elsewhere = token(&h.admin(), "default", json!({"audiences": ["vault"]})).await;
    for bad in [
        format!("{none}.{}.", parts[1]),
        format!("{}.{master}.{}", parts[0], parts[2]),
        format!("{}.{}.", parts[0], parts[1]),
        "abcdef.0123456789abcdef".into(),
        "x".into(),
        "é".into(),
        elsewhere.clone(),
    ] {
        whoami(&h, &bad).await.rejected(401, "Unauthorized");
        // Even on paths that allow anonymous requests.
        let bearer = format!("Bearer {bad}");
        let headers = [("authorization", bearer.as_str())];
        let response = h.anonymous().send(Method::GET, "/version", &headers, "").await;
        assert_eq!(response.status, 401, "{bad}");
    }
    let review = async |token: &str, audiences: Value| {
        let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": {"token": token, "audiences": audiences}});
        let response = h.admin().post("/apis/authentication.k8s.io/v1/tokenreviews", &review).await;
        response.expect(201)["status"].clone()
    };
    assert_eq!(
        review(&good, json!([])).await["user"]["username"],
        "system:serviceaccount:default:default"
    );
    assert_eq!(review(&elsewhere, json!(["vault", "x"])).await["audiences"], json!(["vault"]));
    for (token, audiences) in
        [(&elsewhere, json!([])), (&good, json!(["vault"])), (&"x".to_owned(), json!([]))]
    {
        let status = review(token, audiences).await;
        assert!(status["authenticated"].is_null() && status["error"].is_string(), "{status}");
    }
    h.stop().await;
}

#[tokio::test]
async fn a_bound_token_is_invalid_once_its_object_is_deleted() {
    let h = Harness::start().await;
    let admin = h.admin();
    let mut p = pod("p");
    p["spec"]["nodeName"] = "n1".into();
    p["spec"]["terminationGracePeriodSeconds"] = 0.into();
    let p = admin.post(PODS, &p).await.expect(201);
    let of_pod = token(&admin, "default", bound(&p, "Pod")).await;
    let info = whoami(&h, &of_pod).await.expect(201)["status"]["userInfo"]["extra"].clone();
    assert_eq!(info["authentication.kubernetes.io/pod-name"], json!(["p"]));
    assert_eq!(info["authentication.kubernetes.io/pod-uid"], json!([p["metadata"]["uid"]]));
    assert_eq!(info["authentication.kubernetes.io/node-name"], json!(["n1"]));
    let object = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s"}});
    let secret = admin.post(SECRETS, &object).await.expect(201);
    let of_secret = token(&admin, "default", bound(&secret, "Secret")).await;
    whoami(&h, &of_secret).await.expect(201);
    admin.delete(&format!("{PODS}/p?gracePeriodSeconds=0")).await.expect(200);
    admin.delete(&format!("{SECRETS}/s")).await.expect(200);
    for token in [of_pod, of_secret] {
        whoami(&h, &token).await.rejected(401, "Unauthorized");
    }
    h.stop().await;
}

#[tokio::test]
async fn invalid_token_requests_are_rejected() {
    let h = Harness::start().await;
    let admin = h.admin();
    let why = request(&admin, "default", json!({"expirationSeconds": 599}))
        .await
        .rejected(422, "Invalid");
    assert!(why.contains("may not specify a duration less than 10 minutes"), "{why}");
    request(&admin, "nobody", json!({})).await.rejected(404, "NotFound");
    let node =
        json!({"boundObjectRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"}});
    let why = request(&admin, "default", node).await.rejected(400, "BadRequest");
    assert_eq!(why, "cannot bind token to object of type apps/v1, Kind=Deployment");
    let p = admin.post(PODS, &pod("p")).await.expect(201);
    account(&admin, "other").await;
    let why = request(&admin, "other", bound(&p, "Pod")).await.rejected(400, "BadRequest");
    assert!(why.contains("pod running with different serviceaccount name"), "{why}");
    let mut wrong = p.clone();
    wrong["metadata"]["uid"] = "1".into();
    request(&admin, "default", bound(&wrong, "Pod")).await.rejected(409, "Conflict");
    request(&h.user("jane", None), "default", json!({})).await.rejected(403, "Forbidden");
    h.stop().await;
}

#[tokio::test]
async fn a_node_gets_tokens_for_its_own_pods_only() {
    let h = Harness::start().await;
    let admin = h.admin();
    let mut p = pod("p");
    p["spec"]["nodeName"] = "n1".into();
    let p = admin.post(PODS, &p).await.expect(201);
    account(&admin, "powerful").await;
    let n1 = h.node("n1");
    let n2 = h.node("n2");
    request(&n1, "default", bound(&p, "Pod")).await.expect(201);
    request(&n2, "default", bound(&p, "Pod")).await.rejected(403, "Forbidden");
    let why = request(&n1, "default", json!({})).await.rejected(403, "Forbidden");
    assert!(why.contains("node requested token not bound to a pod"), "{why}");
    request(&n1, "powerful", bound(&p, "Pod")).await.rejected(403, "Forbidden");
    let mut spec = bound(&p, "Pod");
    spec["audiences"] = json!(["vault"]);
    let why = request(&n1, "default", spec).await.rejected(403, "Forbidden");
    assert!(why.contains("audience \"vault\" not found in pod spec volume"), "{why}");
    // A pod of another node.
    let mut q = pod("q");
    q["spec"]["nodeName"] = "n2".into();
    let q = admin.post(PODS, &q).await.expect(201);
    let why = request(&n1, "default", bound(&q, "Pod")).await.rejected(403, "Forbidden");
    assert!(why.contains("pod scheduled on a different node"), "{why}");
    h.stop().await;
}

#[tokio::test]
async fn service_account_token_is_mounted_into_pods() {
    let h = Harness::start().await;
    let admin = h.admin();
    let p = admin.post(PODS, &pod("p")).await.expect(201);
    let volume = &p["spec"]["volumes"][0];
    let name = volume["name"].as_str().unwrap();
    assert!(name.starts_with("kube-api-access-") && name.len() == 21, "{name}");
    assert_eq!(
        volume["projected"]["sources"][0]["serviceAccountToken"],
        json!({"expirationSeconds": 3607, "path": "token"})
    );
    let mount = &p["spec"]["containers"][0]["volumeMounts"][0];
    assert_eq!(mount["mountPath"], "/var/run/secrets/kubernetes.io/serviceaccount");
    let merge = "application/merge-patch+json";
    let off = json!({"automountServiceAccountToken": false});
    admin.patch(&format!("{ACCOUNTS}/default"), merge, &off).await.expect(200);
    let p = admin.post(PODS, &pod("q")).await.expect(201);
    assert!(p["spec"]["volumes"].is_null(), "{p}");
    h.stop().await;
}

#[tokio::test]
async fn a_token_secret_gets_a_non_expiring_token() {
    let h = Harness::with_controllers(&["serviceaccount-token"]).await;
    let admin = h.admin();
    let object = json!({"apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/service-account-token",
        "metadata": {"name": "s", "annotations": {"kubernetes.io/service-account.name": "default"}}});
    admin.post(SECRETS, &object).await.expect(201);
    let mut watch = admin
        .watch(
            &format!("{SECRETS}?watch=1&resourceVersion=0&fieldSelector=metadata.name%3Ds"),
            "application/json",
        )
        .await;
    let token = loop {
        let event = watch.next().await.unwrap();
        if let Some(token) = event["object"]["data"]["token"].as_str() {
            break String::from_utf8(STANDARD.decode(token).unwrap()).unwrap();
        }
    };
    let info = whoami(&h, &token).await.expect(201)["status"]["userInfo"].clone();
    assert_eq!(info["username"], "system:serviceaccount:default:default");
    admin.delete(&format!("{SECRETS}/s")).await.expect(200);
    whoami(&h, &token).await.rejected(401, "Unauthorized");
    let mut orphan = object;
    orphan["metadata"]["annotations"]["kubernetes.io/service-account.name"] = "nobody".into();
    admin.post(SECRETS, &orphan).await.expect(201);
    loop {
        let event = watch.next().await.unwrap();
        if event["type"] == "DELETED"
            && event["object"]["metadata"]["annotations"]["kubernetes.io/service-account.name"]
                == "nobody"
        {
            break;
        }
    }
    h.stop().await;
}

#[tokio::test]
async fn a_token_secret_of_a_new_account_is_not_deleted() {
    let h = Harness::with_controllers(&["serviceaccount-token"]).await;
    let admin = h.admin();
    let names: Vec<String> = (0..20).map(|number| format!("account-{number}")).collect();
    for name in &names {
        let metadata = json!({"name": name});
        admin.post(ACCOUNTS, &json!({"metadata": metadata})).await.expect(201);
        let metadata = json!({"name": name,
            "annotations": {"kubernetes.io/service-account.name": name}});
        let secret = json!({"type": "kubernetes.io/service-account-token", "metadata": metadata});
        admin.post(SECRETS, &secret).await.expect(201);
    }
    for name in &names {
        let path = format!("{SECRETS}/{name}");
        while admin.get(&path).await.expect(200)["data"]["token"].is_null() {
            tokio::task::yield_now().await;
        }
    }
    h.stop().await;
}

#[tokio::test]
async fn bootstrap_tokens_authenticate_as_bearer_tokens() {
    let h = Harness::start().await;
    let admin = h.admin();
    let b64 = |text: &str| STANDARD.encode(text);
    let secret = |id: &str, groups: &str, usage: &str| {
        json!({
            "apiVersion": "v1", "kind": "Secret", "type": "bootstrap.kubernetes.io/token",
            "metadata": {"name": format!("bootstrap-token-{id}")},
            "data": {"token-id": b64(id), "token-secret": b64("0123456789abcdef"),
                "usage-bootstrap-authentication": b64(usage), "auth-extra-groups": b64(groups)},
        })
    };
    let path = "/api/v1/namespaces/kube-system/secrets";
    for (id, groups, usage) in [
        ("aaaaaa", "system:bootstrappers:team", "true"),
        ("bbbbbb", "system:masters", "true"),
        ("cccccc", "", "false"),
    ] {
        admin.post(path, &secret(id, groups, usage)).await.expect(201);
    }
    let info =
        whoami(&h, "aaaaaa.0123456789abcdef").await.expect(201)["status"]["userInfo"].clone();
    assert_eq!(
        info,
        json!({"username": "system:bootstrap:aaaaaa",
        "groups": ["system:bootstrappers", "system:bootstrappers:team", "system:authenticated"]})
    );
    for bad in ["aaaaaa.0123456789abcdee", "bbbbbb.0123456789abcdef", "cccccc.0123456789abcdef"] {
        whoami(&h, bad).await.rejected(401, "Unauthorized");
    }
    h.stop().await;
}

#[tokio::test]
async fn tokens_can_be_verified_with_the_published_keys() {
    let h = Harness::start().await;
    let token = token(&h.admin(), "default", json!({})).await;
    let bearer = format!("Bearer {token}");
    let headers = [("authorization", bearer.as_str())];
    let get = async |path: &str| h.anonymous().send(Method::GET, path, &headers, "").await;
    let config = get("/.well-known/openid-configuration").await.expect(200);
    assert_eq!(config["issuer"], ISSUER);
    let keys = get("/openid/v1/jwks").await;
    assert_eq!(keys.headers["content-type"], "application/jwk-set+json");
    let key = keys.expect(200)["keys"][0].clone();
    let part = |name: &str| URL_SAFE_NO_PAD.decode(key[name].as_str().unwrap()).unwrap();
    let point = [&[4][..], &part("x"), &part("y")].concat();
    let (text, signature) = token.rsplit_once('.').unwrap();
    let algorithm = &aws_lc_rs::signature::ECDSA_P256_SHA256_FIXED;
    aws_lc_rs::signature::UnparsedPublicKey::new(algorithm, point)
        .verify(text.as_bytes(), &URL_SAFE_NO_PAD.decode(signature).unwrap())
        .unwrap();
    h.anonymous().get("/openid/v1/jwks").await.rejected(401, "Unauthorized");
    h.user("jane", None).get("/openid/v1/jwks").await.rejected(403, "Forbidden");
    h.stop().await;
}
