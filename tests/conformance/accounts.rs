//! Authentication and authorization: service accounts and their tokens, certificates and reviews.

use crate::wire::{Patch, at, code, pod, text, until};
use crate::world::{Test, TestContext};
use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use serde_json::{Value, json};

pub const TESTS: &[Test] = &[
    Test::new(
        "[sig-auth] Certificates API [Privileged:ClusterAdmin] should support CSR API operations [Conformance]",
        |ctx| Box::pin(signing_requests(ctx)),
    ),
    Test::new(
        "[sig-auth] ServiceAccounts ServiceAccountIssuerDiscovery should support OIDC discovery of service account issuer [Conformance]",
        |ctx| Box::pin(issuer(ctx)),
    ),
    Test::new(
        "[sig-auth] ServiceAccounts should allow opting out of API token automount [Conformance]",
        |ctx| Box::pin(opting_out(ctx)),
    ),
    Test::new(
        "[sig-auth] ServiceAccounts should create a serviceAccountToken and ensure a successful TokenReview [Conformance]",
        |ctx| Box::pin(token_review(ctx)),
    ),
    Test::new(
        "[sig-auth] ServiceAccounts should guarantee kube-root-ca.crt exist in any namespace [Conformance]",
        |ctx| Box::pin(root_ca(ctx)),
    ),
    Test::new(
        "[sig-auth] ServiceAccounts should mount an API token into pods [Conformance]",
        |ctx| Box::pin(mounted(ctx)),
    ),
    Test::new(
        "[sig-auth] ServiceAccounts should mount projected service account token [Conformance]",
        |ctx| Box::pin(projected(ctx)),
    ),
    Test::new("[sig-auth] ServiceAccounts should update a ServiceAccount [Conformance]", |ctx| {
        Box::pin(updated(ctx))
    }),
    Test::new(
        "[sig-auth] SubjectReview should support SubjectReview API operations [Conformance]",
        |ctx| Box::pin(subject_review(ctx)),
    ),
];

const REQUESTS: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
const MOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

async fn account(ctx: &TestContext<'_>, name: &str, automount: Option<bool>) -> Result<Value> {
    let account = json!({"metadata": {"name": name}, "automountServiceAccountToken": automount});
    ctx.rest().create(&ctx.path("v1", "serviceaccounts"), &account).await
}

/// Gets a token from the TokenRequest API.
async fn token(ctx: &TestContext<'_>, name: &str) -> Result<String> {
    let path = format!("{}/{name}/token", ctx.path("v1", "serviceaccounts"));
    let response = ctx.rest().create(&path, &json!({"spec": {}})).await?;
    Ok(text(&response, "/status/token")?.to_owned())
}

async fn review(ctx: &TestContext<'_>, token: &str) -> Result<Value> {
    let review = json!({"spec": {"token": token}});
    let response =
        ctx.rest().create("/apis/authentication.k8s.io/v1/tokenreviews", &review).await?;
    ensure!(response["status"]["authenticated"] == true, "{response}");
    ensure!(response["status"]["error"].is_null(), "{response}");
    Ok(response["status"]["user"].clone())
}

async fn token_review(ctx: &TestContext<'_>) -> Result<()> {
    account(ctx, "e2e", None).await?;
    let user = review(ctx, &token(ctx, "e2e").await?).await?;
    let name = format!("system:serviceaccount:{}:e2e", ctx.namespace());
    ensure!(user["username"] == name, "{user}");
    Ok(())
}

async fn updated(ctx: &TestContext<'_>) -> Result<()> {
    let created = account(ctx, "e2e", Some(false)).await?;
    ensure!(created["automountServiceAccountToken"] == false, "{created}");
    let path = format!("{}/e2e", ctx.path("v1", "serviceaccounts"));
    let set = |account: &mut Value| account["automountServiceAccountToken"] = true.into();
    let updated = ctx.rest().update(&path, set).await?;
    ensure!(updated["automountServiceAccountToken"] == true, "{updated}");
    Ok(())
}

/// The ConfigMap is created, recreated after a deletion, and restored after a change.
async fn root_ca(ctx: &TestContext<'_>) -> Result<()> {
    let rest = ctx.rest();
    let path = format!("{}/kube-root-ca.crt", ctx.path("v1", "configmaps"));
    let there = async || {
        until(async || match rest.get(&path).await {
            Ok(map) => Ok(map["data"]["ca.crt"].as_str().is_some_and(|ca| !ca.is_empty())),
            Err(error) if code(&error) == 404 => Ok(false),
            Err(error) => Err(error),
        })
        .await
    };
    there().await?;
    rest.delete(&path, &json!({"gracePeriodSeconds": 0})).await?;
    there().await?;
    let emptied = json!({"metadata": {"name": "kube-root-ca.crt"}, "data": {"ca.crt": ""}});
    rest.replace(&path, &emptied).await?;
    there().await
}

async fn opting_out(ctx: &TestContext<'_>) -> Result<()> {
    account(ctx, "mount", Some(true)).await?;
    account(ctx, "nomount", Some(false)).await?;
    for (account, own, expected) in
        [("default", None, true), ("mount", None, true), ("nomount", None, false)]
            .into_iter()
            .chain(["default", "mount", "nomount"].map(|account| (account, Some(true), true)))
            .chain(["default", "mount", "nomount"].map(|account| (account, Some(false), false)))
    {
        let name = format!("{account}-{}", own.map_or("unsaid".into(), |own| own.to_string()));
        let mut pod = pod(&name);
        pod["spec"]["serviceAccountName"] = account.into();
        pod["spec"]["automountServiceAccountToken"] = json!(own);
        let created = ctx.rest().create(&ctx.path("v1", "pods"), &pod).await?;
        let mounts = created["spec"]["containers"][0]["volumeMounts"].as_array().cloned();
        let mounted = mounts.unwrap_or_default().iter().any(|mount| mount["mountPath"] == MOUNT);
        ensure!(mounted == expected, "{name}: {created}");
        let path = format!("{}/{name}", ctx.path("v1", "pods"));
        ctx.rest().delete(&path, &json!({"gracePeriodSeconds": 0})).await?;
    }
    Ok(())
}

/// The mounted token belongs to the account, and identifies the pod and its node.
async fn mounted(ctx: &TestContext<'_>) -> Result<()> {
    let rest = ctx.rest();
    account(ctx, "mount-test", None).await?;
    let mut pod = pod("mounted");
    pod["spec"]["serviceAccountName"] = "mount-test".into();
    rest.create(&ctx.path("v1", "pods"), &pod).await?;
    let path = format!("{}/mounted", ctx.path("v1", "pods"));
    let pod = rest.wait(&path, |pod| pod["status"]["phase"] == "Running").await?;
    let read = |file: &str| {
        let file = format!("{MOUNT}/{file}");
        let args = ["-n", ctx.namespace(), "exec", "mounted", "--", "cat", &file];
        ctx.cluster.rkubectl(&args).ok()
    };
    let map = format!("{}/kube-root-ca.crt", ctx.path("v1", "configmaps"));
    let ca = rest.get(&map).await?;
    ensure!(read("ca.crt") == text(&ca, "/data/ca.crt")?, "another authority");
    ensure!(read("namespace") == ctx.namespace(), "another namespace");
    let user = review(ctx, &read("token")).await?;
    let name = format!("system:serviceaccount:{}:mount-test", ctx.namespace());
    ensure!(user["username"] == name, "{user}");
    let own = format!("system:serviceaccounts:{}", ctx.namespace());
    for group in ["system:authenticated", "system:serviceaccounts", own.as_str()] {
        let groups = at(&user, "/groups")?.as_array().context("groups")?;
        ensure!(groups.iter().any(|found| found == group), "{group} in {user}");
    }
    let node = rest.get(&format!("/api/v1/nodes/{}", text(&pod, "/spec/nodeName")?)).await?;
    let extra =
        |field: &str| user["extra"][format!("authentication.kubernetes.io/{field}")].clone();
    for (field, object, value) in [
        ("pod-name", &pod, "name"),
        ("pod-uid", &pod, "uid"),
        ("node-name", &node, "name"),
        ("node-uid", &node, "uid"),
    ] {
        ensure!(extra(field) == json!([object["metadata"][value]]), "{field} in {user}");
    }
    let credential = extra("credential-id")[0].as_str().unwrap_or_default().to_owned();
    ensure!(credential.starts_with("JTI="), "{user}");
    Ok(())
}

async fn projected(ctx: &TestContext<'_>) -> Result<()> {
    let rest = ctx.rest();
    let mut pod = pod("projected");
    pod["spec"]["restartPolicy"] = "Never".into();
    pod["spec"]["volumes"] = json!([{"name": "token", "projected": {"sources": [
        {"serviceAccountToken": {"path": "token", "expirationSeconds": 3600}},
    ]}}]);
    let container = &mut pod["spec"]["containers"][0];
    container["command"] = json!(["/bin/cat", "/test-volume/token"]);
    container["volumeMounts"] =
        json!([{"name": "token", "mountPath": "/test-volume", "readOnly": true}]);
    rest.create(&ctx.path("v1", "pods"), &pod).await?;
    let path = format!("{}/projected", ctx.path("v1", "pods"));
    rest.wait(&path, |pod| pod["status"]["phase"] == "Succeeded").await?;
    let log = rest.text(&format!("{path}/log")).await?;
    review(ctx, &log).await.map(drop)
}

/// Upstream's test pod reaches the issuer through the `kubernetes` Service. This test reads the documents from the API
/// directly, and checks that they suffice to verify a token.
async fn issuer(ctx: &TestContext<'_>) -> Result<()> {
    account(ctx, "e2e", None).await?;
    let token = token(ctx, "e2e").await?;
    let part = |number: usize| -> Result<Value> {
        let part = token.split('.').nth(number).context("a part of the token")?;
        Ok(serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part)?)?)
    };
    let document = ctx.rest().get("/.well-known/openid-configuration").await?;
    ensure!(document["issuer"] == part(1)?["iss"], "{document}");
    let algorithms = at(&document, "/id_token_signing_alg_values_supported")?;
    let uses = |list: &Value| {
        list.as_array()
            .is_some_and(|list| list.iter().any(|a| *a == part(0).unwrap_or_default()["alg"]))
    };
    ensure!(uses(algorithms), "{document}");
    ensure!(text(&document, "/jwks_uri")?.ends_with("/openid/v1/jwks"), "{document}");
    let keys = ctx.rest().get("/openid/v1/jwks").await?;
    let keys = at(&keys, "/keys")?.as_array().context("keys")?;
    let kid = &part(0)?["kid"];
    ensure!(keys.iter().any(|key| key["kid"] == *kid && key["use"] == "sig"), "{kid} in {keys:?}");
    Ok(())
}

/// The result of a review matches the result of the actual request.
async fn subject_review(ctx: &TestContext<'_>) -> Result<()> {
    let rest = ctx.rest();
    let created = account(ctx, "e2e", None).await?;
    let namespace = ctx.namespace();
    let user = format!("system:serviceaccount:{namespace}:e2e");
    let groups = [
        "system:authenticated".to_owned(),
        "system:serviceaccounts".to_owned(),
        format!("system:serviceaccounts:{namespace}"),
    ];
    let review = |user: &str| {
        json!({"metadata": {"namespace": namespace}, "spec": {
            "user": user, "groups": groups, "uid": created["metadata"]["uid"],
            "resourceAttributes": {
                "verb": "list", "resource": "configmaps", "namespace": namespace, "version": "v1",
            },
        }})
    };
    let path = "/apis/authorization.k8s.io/v1/subjectaccessreviews";
    let mut cluster_wide = review(&user);
    cluster_wide["metadata"] = json!({});
    let response = rest.create(path, &cluster_wide).await?;
    let allowed = at(&response, "/status/allowed")?.as_bool().context("status.allowed")?;
    let path = ctx.path("authorization.k8s.io/v1", "localsubjectaccessreviews");
    let response = rest.create(&path, &review("e2e")).await?;
    ensure!(response["status"]["allowed"] == allowed, "{response}");
    let mut config = ctx.config.clone();
    config.auth_info.impersonate = Some(user);
    config.auth_info.impersonate_groups = Some(groups.to_vec());
    let other = crate::wire::Rest(kube::Client::try_from(config)?);
    match other.get(&ctx.path("v1", "configmaps")).await {
        Ok(_) => ensure!(allowed, "the review denied the request"),
        Err(error) if code(&error) == 403 => ensure!(!allowed, "the review allowed the request"),
        Err(error) => return Err(error),
    }
    Ok(())
}

fn signing_request(signer: &str) -> Result<(Value, String)> {
    let key = rkube_apiserver::pki::private_key::generate()?;
    let params = rcgen::CertificateParams::new(vec!["e2e.example.com".to_owned()])?;
    let request = params.serialize_request(&key)?.pem()?;
    let certificate = params.self_signed(&key)?.pem();
    let object = json!({
        "metadata": {"generateName": "e2e-example-csr-"},
        "spec": {
            "request": STANDARD.encode(request), "signerName": signer, "expirationSeconds": 3600,
            "usages": ["digital signature", "key encipherment", "server auth"],
        },
    });
    Ok((object, STANDARD.encode(certificate)))
}

async fn signing_requests(ctx: &TestContext<'_>) -> Result<()> {
    let rest = ctx.rest();
    let group = rest.get("/apis/certificates.k8s.io/v1").await?;
    let resources = at(&group, "/resources")?.as_array().context("resources")?;
    for name in ["", "/approval", "/status"] {
        let name = format!("certificatesigningrequests{name}");
        ensure!(resources.iter().any(|resource| resource["name"] == name), "{name}");
    }
    let signer = format!("example.com/e2e-{}", ctx.namespace());
    let (object, certificate) = signing_request(&signer)?;
    let mut created = Value::Null;
    for _ in 0..3 {
        created = rest.create(REQUESTS, &object).await?;
    }
    let path = format!("{REQUESTS}/{}", text(&created, "/metadata/name")?);
    let read = rest.get(&path).await?;
    ensure!(read["metadata"]["uid"] == created["metadata"]["uid"], "{read}");
    ensure!(read["spec"]["expirationSeconds"] == 3600, "{read}");
    let selected = format!("{REQUESTS}?fieldSelector=spec.signerName%3D{signer}");
    let list = rest.get(&selected).await?;
    ensure!(rest.items(&selected).await?.len() == 3, "three are there");
    let version = text(&list, "/metadata/resourceVersion")?;
    let mut watch = rest.watch(&format!("{selected}&resourceVersion={version}")).await?;
    let patch = json!({"metadata": {"annotations": {"patched": "true"}}});
    rest.patch(&path, Patch::Merge, &patch).await?;
    let updated = |object: &mut Value| object["metadata"]["annotations"]["updated"] = "true".into();
    rest.update(&path, updated).await?;
    let seen = watch.expect("MODIFIED").await?;
    ensure!(seen["metadata"]["annotations"]["patched"] == "true", "{seen}");
    approved(ctx, &path).await?;
    signed(ctx, &path, &certificate).await?;
    rest.delete(&path, &Value::Null).await?;
    crate::wire::rejected(rest.get(&path).await, 404)?;
    ensure!(rest.items(&selected).await?.len() == 2, "two are left");
    rest.delete(&selected, &Value::Null).await?;
    ensure!(rest.items(&selected).await?.is_empty(), "none is left");
    Ok(())
}

async fn approved(ctx: &TestContext<'_>, path: &str) -> Result<()> {
    let rest = ctx.rest();
    let path = format!("{path}/approval");
    let read = rest.get(&path).await?;
    ensure!(read["kind"] == "CertificateSigningRequest", "{read}");
    let patch = json!({
        "metadata": {"annotations": {"patchedapproval": "true"}},
        "status": {"conditions": [{"type": "ApprovalPatch", "status": "True", "reason": "e2e"}]},
    });
    let mut patched = rest.patch(&path, Patch::Merge, &patch).await?;
    ensure!(patched["status"]["conditions"][0]["type"] == "ApprovalPatch", "{patched}");
    ensure!(patched["metadata"]["annotations"]["patchedapproval"] == "true", "{patched}");
    let conditions = patched["status"]["conditions"].as_array_mut().context("conditions")?;
    conditions.push(json!({
        "type": "Approved", "status": "True", "reason": "E2E", "message": "Set from an e2e test",
    }));
    let updated = rest.replace(&path, &patched).await?;
    ensure!(updated["status"]["conditions"][1]["type"] == "Approved", "{updated}");
    Ok(())
}

async fn signed(ctx: &TestContext<'_>, path: &str, certificate: &str) -> Result<()> {
    let rest = ctx.rest();
    let path = format!("{path}/status");
    let read = rest.get(&path).await?;
    ensure!(read["kind"] == "CertificateSigningRequest", "{read}");
    let patch = json!({
        "metadata": {"annotations": {"patchedstatus": "true"}},
        "status": {"certificate": certificate},
    });
    let mut patched = rest.patch(&path, Patch::Merge, &patch).await?;
    ensure!(patched["status"]["certificate"] == certificate, "{patched}");
    ensure!(patched["metadata"]["annotations"]["patchedstatus"] == "true", "{patched}");
    let conditions = patched["status"]["conditions"].as_array_mut().context("conditions")?;
    conditions.push(json!({
        "type": "StatusUpdate", "status": "True", "reason": "E2E", "message": "Set from an e2e test",
    }));
    let updated = rest.replace(&path, &patched).await?;
    let last = updated["status"]["conditions"].as_array().and_then(|list| list.last());
    ensure!(last.is_some_and(|last| last["type"] == "StatusUpdate"), "{updated}");
    Ok(())
}
