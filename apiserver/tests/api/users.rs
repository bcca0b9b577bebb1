//! Authentication through an OpenID Connect issuer and a token webhook, both served by the tests.

use crate::common::hooks::HookServer;
use crate::common::{ApiResponse, Harness};
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING as ES256, EcdsaKeyPair, KeyPair};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as B64;
use http::{Method, Response};
use parking_lot::Mutex;
use rkube_apiserver::TokenWebhookConfig;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

const GROUP: &str = "/apis/authentication.k8s.io/v1";

async fn whoami(harness: &Harness, token: &str) -> ApiResponse {
    let path = format!("{GROUP}/selfsubjectreviews");
    let bearer = format!("Bearer {token}");
    harness.anonymous().send(Method::POST, &path, &[("authorization", &bearer)], "{}").await
}

/// Returns the error of a TokenReview for the token.
async fn review_error(harness: &Harness, token: &str, audiences: &[&str]) -> String {
    let review = json!({"spec": {"token": token, "audiences": audiences}});
    let review = harness.admin().post(&format!("{GROUP}/tokenreviews"), &review).await.expect(201);
    review["status"]["error"].as_str().unwrap_or_else(|| panic!("{review}")).into()
}

fn new_key() -> EcdsaKeyPair {
    let der = EcdsaKeyPair::generate_pkcs8(&ES256, &SystemRandom::new()).unwrap();
    EcdsaKeyPair::from_pkcs8(&ES256, der.as_ref()).unwrap()
}

struct Issuer {
    server: HookServer,
    key: Arc<Mutex<EcdsaKeyPair>>,
}

impl Issuer {
    /// Starts an issuer, and an API server that trusts it with this `jwt` configuration.
    async fn start(mut jwt: Value) -> (Self, Harness) {
        let key = Arc::new(Mutex::new(new_key()));
        let published = Arc::clone(&key);
        let server = HookServer::public(move |request| {
            let own = format!("https://{}", request.uri().authority().unwrap());
            let point = published.lock().public_key().as_ref().to_vec();
            let x = B64.encode(&point[1..33]);
            let y = B64.encode(&point[33..]);
            let page =
                match (request.method().as_str(), request.uri().path_and_query().unwrap().as_str())
                {
                    ("GET", "/realm/.well-known/openid-configuration") => {
                        json!({"issuer": format!("{own}/realm"), "jwks_uri": format!("{own}/keys")})
                    }
                    ("GET", "/keys") => {
                        json!({"keys": [{"kty": "EC", "crv": "P-256", "kid": "k", "x": x, "y": y}]})
                    }
                    other => panic!("{other:?}"),
                };
            Response::new(page.to_string().into())
        })
        .await;
        jwt["issuer"] = json!({"url": server.by_url("/realm")["url"], "audiences": ["rkube"],
            "certificateAuthority": server.ca_pem});
        let file = json!({"apiVersion": "apiserver.config.k8s.io/v1",
            "kind": "AuthenticationConfiguration", "jwt": [jwt]});
        let harness = Harness::with(|config| {
            let path = config.data_dir.join("users.yaml");
            std::fs::write(&path, file.to_string()).unwrap();
            config.users.authentication_file = Some(path);
        });
        (Issuer { server, key }, harness.await)
    }

    fn token(&self, algorithm: &str, change: Value) -> String {
        let mut claims = json!({"iss": self.server.by_url("/realm")["url"], "aud": ["x", "rkube"],
            "exp": 1e11, "sub": "17", "email": "jane@example.org", "org": "ours"});
        json_patch::merge(&mut claims, &change);
        let parts = [json!({"alg": algorithm, "kid": "k"}), claims];
        let text = parts.map(|part| B64.encode(part.to_string())).join(".");
        let signature = self.key.lock().sign(&SystemRandom::new(), text.as_bytes()).unwrap();
        format!("{text}.{}", B64.encode(signature))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn issuer_tokens_are_valid_while_their_key_is_published() {
    let (issuer, harness) = Issuer::start(json!({
        "claimValidationRules": [{"claim": "org", "requiredValue": "ours"}],
        "claimMappings": {"username": {"claim": "email", "prefix": "oidc:"},
            "groups": {"claim": "groups", "prefix": "oidc:"}, "uid": {"claim": "sub"}},
    }))
    .await;
    let good = issuer.token("ES256", json!({"groups": "dev"}));
    let jane = json!({"username": "oidc:jane@example.org", "uid": "17",
        "groups": ["oidc:dev", "system:authenticated"]});
    assert_eq!(whoami(&harness, &good).await.expect(201)["status"]["userInfo"], jane);
    assert!(review_error(&harness, &good, &["vault"]).await.contains("other audiences"));
    for (algorithm, change, why) in [
        ("none", json!({}), "\"none\" is not supported"),
        ("HS256", json!({}), "\"HS256\" is not supported"),
        ("ES256", json!({"iss": "other"}), "invalid bearer token]"),
        ("ES256", json!({"aud": "x"}), "another audience"),
        ("ES256", json!({"exp": 1}), "expired"),
        ("ES256", json!({"exp": null}), "no expiry"),
        ("ES256", json!({"nbf": 1e10}), "not valid yet"),
        ("ES256", json!({"org": null}), "the claim org"),
        ("ES256", json!({"email_verified": false}), "not verified"),
        ("ES256", json!({"email": ""}), "username is empty"),
        ("ES256", json!({"groups": [1]}), "groups: expected a string"),
        ("ES256", json!({"_claim_names": {"groups": "a"}}), "distributed"),
    ] {
        let error = review_error(&harness, &issuer.token(algorithm, change), &[]).await;
        assert!(error.contains(why), "{why}: {error}");
    }
    *issuer.key.lock() = new_key();
    let new = issuer.token("ES256", json!({}));
    whoami(&harness, &new).await.expect(201);
    // The old token triggers a key refresh, which fails. The cached keys remain.
    drop(issuer);
    whoami(&harness, &good).await.expect(401);
    whoami(&harness, &new).await.expect(201);
}

#[tokio::test(flavor = "multi_thread")]
async fn cel_expressions_map_and_reject_users() {
    let (issuer, harness) = Issuer::start(json!({
        "claimValidationRules": [{"expression": "claims.org == 'ours'", "message": "wrong org"}],
        "claimMappings": {"username": {"expression": "claims.sub + '@' + claims.org"},
            "groups": {"expression": "claims.roles.split(',')"},
            "extra": [{"key": "example.org/org", "valueExpression": "claims.org"},
                {"key": "example.org/team", "valueExpression": "claims.?team.orValue('')"}]},
        "userValidationRules": [{"expression": "user.groups.all(g, !g.startsWith('system:'))",
            "message": "reserved"}],
    }))
    .await;
    let good = issuer.token("ES256", json!({"roles": "a,b", "jti": "1"}));
    let user = json!({"username": "17@ours", "groups": ["a", "b", "system:authenticated"], "extra": {
        "example.org/org": ["ours"], "authentication.kubernetes.io/credential-id": ["JTI=1"]}});
    assert_eq!(whoami(&harness, &good).await.expect(201)["status"]["userInfo"], user);
    for (change, why) in [
        (json!({"org": "theirs"}), "wrong org"),
        (json!({"roles": "a,system:masters"}), "reserved"),
        (json!({}), "no such key: roles"),
    ] {
        let error = review_error(&harness, &issuer.token("ES256", change), &[]).await;
        assert!(error.contains(why), "{why}: {error}");
    }
}

async fn with_webhook(cache_ttl: Duration) -> (HookServer, Harness) {
    let hook = HookServer::public(|request| {
        assert_eq!(request.headers()["authorization"], "Bearer of-the-server");
        let review: Value = serde_json::from_slice(request.body()).unwrap();
        let user = json!({"username": "joe", "groups": ["ops"]});
        let status = match review["spec"]["token"].as_str().unwrap() {
            "good" => json!({"authenticated": true, "user": user}),
            "elsewhere" => json!({"authenticated": true, "user": user, "audiences": ["vault"]}),
            "breaks" => return Response::builder().status(500).body("".into()).unwrap(),
            other => json!({"user": user, "error": format!("{other} is unknown")}),
        };
        Response::new(json!({"status": status}).to_string().into())
    })
    .await;
    let harness = Harness::with(|config| {
        let file = config.data_dir.join("webhook.yaml");
        std::fs::write(&file, hook.kubeconfig(json!({"token": "of-the-server"})).to_string())
            .unwrap();
        config.users.token_webhook =
            Some(TokenWebhookConfig { file, version: "v1".into(), cache_ttl });
    })
    .await;
    (hook, harness)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_webhook_is_called_once_per_external_token() {
    let (hook, harness) = with_webhook(Duration::from_secs(3600)).await;
    let join = harness.server.create_token(Duration::from_secs(3600)).await.unwrap();
    for (token, code, calls) in [
        ("good", 201, 1),
        ("bad", 401, 1),
        ("elsewhere", 401, 1),
        ("breaks", 401, 2),
        (&join, 401, 0),
    ] {
        let before = hook.calls();
        let (first, second) = tokio::join!(whoami(&harness, token), whoami(&harness, token));
        assert_eq!([first.status, second.status], [code; 2], "{token}");
        assert_eq!(hook.calls() - before, calls, "{token}");
    }
    let joe = json!({"username": "joe", "groups": ["ops", "system:authenticated"]});
    assert_eq!(whoami(&harness, "good").await.expect(201)["status"]["userInfo"], joe);
    assert!(review_error(&harness, "bad", &[]).await.contains("[token] is unknown"));
    assert!(review_error(&harness, "good", &["vault"]).await.contains("other audiences"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cached_webhook_response_expires() {
    let (hook, harness) = with_webhook(Duration::ZERO).await;
    whoami(&harness, "good").await.expect(201);
    whoami(&harness, "good").await.expect(201);
    assert_eq!(hook.calls(), 2);
}
