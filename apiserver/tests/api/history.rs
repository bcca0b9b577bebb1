//! The history API: changes, the state at a time, and who may read them.

use crate::common::{Client, Harness, MAPS, PODS, config_map, deployment};
use http::Method;
use jiff::Timestamp;
use rkube_wire::history::{self, History, Query, REDACTED_ANNOTATION, at_prefix};
use serde_json::{Value, json};

const MERGE: &str = "application/merge-patch+json";
const NAMESPACES: &str = "/api/v1/namespaces";
const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";

async fn read(client: &Client, path: &str) -> History {
    serde_json::from_value(client.get(path).await.expect(200)).unwrap()
}

fn of(object: &str) -> String {
    Query::default().object_path(object)
}

/// One line for each change, from oldest to newest.
fn lines(history: &History) -> Vec<String> {
    let line = |change: &history::Change| {
        let head = format!("{} {}", change.operation.past_tense(), change.object);
        [vec![head], change.diff.render()].concat().join("; ")
    };
    history.changes.iter().rev().map(line).collect()
}

/// The path prefix for the present moment.
fn mark() -> String {
    at_prefix(Timestamp::now())
}

fn names(list: &Value) -> Vec<&str> {
    let items = list["items"].as_array().unwrap().iter();
    items.map(|item| item["metadata"]["name"].as_str().unwrap()).collect()
}

async fn bind(admin: &Client, namespace: &str, user: &str, role: &str) {
    let binding = json!({
        "metadata": {"generateName": "b-"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": role},
        "subjects": [{"kind": "User", "name": user}],
    });
    admin.post(&format!("{RBAC}/namespaces/{namespace}/rolebindings"), &binding).await.expect(201);
}

#[tokio::test]
async fn changes_have_authors_and_fields_and_are_paged() {
    let h = Harness::start().await;
    let admin = h.admin();
    let path = format!("{MAPS}/a");
    let ann = h.user("ann", Some("system:masters"));
    ann.post(MAPS, &config_map("a")).await.expect(201);
    let as_bob = [
        ("content-type", MERGE),
        ("impersonate-user", "bob"),
        ("impersonate-group", "system:masters"),
    ];
    ann.send(Method::PATCH, &path, &as_bob, r#"{"data":{"a":"2"}}"#).await.expect(200);
    ann.delete(&path).await.expect(200);

    let all = read(&admin, &of(&path)).await;
    assert_eq!(
        lines(&all),
        ["created configmap/a", "changed configmap/a; data.a: 1 -> 2", "deleted configmap/a"]
    );
    let authors: Vec<String> = all.changes.iter().map(|c| c.author.to_string()).collect();
    assert_eq!(authors, ["ann", "ann as bob", "ann"]);
    assert!(all.retained_since.is_some() && all.next.is_none() && all.gaps.is_empty(), "{all:?}");

    let query = Query { limit: Some(2), ..Query::default() };
    let first = read(&admin, &query.object_path(&path)).await;
    let second = read(&admin, &Query { before: first.next, ..query }.object_path(&path)).await;
    assert_eq!([first.changes, second.changes].concat(), all.changes);
    let since = Query { since: Some(Timestamp::MAX), ..Query::default() };
    assert_eq!(read(&admin, &since.object_path(&path)).await.changes, []);

    let versions = admin.get(&history::versions_path(&path, all.changes[1].revision)).await;
    let versions = versions.expect(200);
    assert_eq!([&versions["before"]["data"]["a"], &versions["after"]["data"]["a"]], ["1", "2"]);
    admin.get(&history::versions_path(&path, 1)).await.rejected(404, "NotFound");
    for invalid in ["limit=0", "limit=x", "since=10m", "sinse=1"] {
        admin.get(&format!("{}?{invalid}", of(&path))).await.rejected(400, "BadRequest");
    }
    h.stop().await;
}

#[tokio::test]
async fn workload_includes_what_it_owns_and_uses() {
    let h = Harness::with_controllers(&["deployment", "replicaset"]).await;
    let admin = h.admin();
    let path = format!("{DEPLOYMENTS}/web");
    let mut web = deployment("web");
    web["spec"]["replicas"] = 3.into();
    web["spec"]["template"]["spec"]["volumes"] = json!([{"name": "v", "configMap": {"name": "a"}}]);
    admin.post(DEPLOYMENTS, &web).await.expect(201);
    admin.until(PODS, |pods| pods.len() == 3).await;
    admin.post(MAPS, &config_map("a")).await.expect(201);
    admin.post(MAPS, &config_map("unrelated")).await.expect(201);
    admin.patch(&path, MERGE, &json!({"spec": {"replicas": 1}})).await.expect(200);
    admin.until(PODS, |pods| pods.len() == 1).await;

    let found = read(&admin, &of(&path)).await;
    let scaled = "changed deployment/web; spec.replicas: 3 -> 1";
    assert_eq!(lines(&found), ["created deployment/web", "created configmap/a", scaled]);
    let pods = |index: usize| {
        let effects = &found.changes[index].effects;
        effects.iter().find(|effect| effect.kind == "Pod").unwrap().to_string()
    };
    assert_eq!([pods(2), pods(0)], ["created 3 pods", "deleted 2 pods"]);
    let alone = Query { alone: true, ..Query::default() }.object_path(&path);
    assert_eq!(lines(&read(&admin, &alone).await), ["created deployment/web", scaled]);
    let unfolded = Query { unfold: true, ..Query::default() }.object_path(&path);
    let unfolded = lines(&read(&admin, &unfolded).await);
    assert_eq!(unfolded.iter().filter(|line| line.starts_with("created pod/")).count(), 3);
    h.stop().await;
}

#[tokio::test]
async fn past_supports_get_list_and_discovery_and_nothing_else() {
    let h = Harness::start().await;
    let admin = h.admin();
    for (name, team) in [("a", "x"), ("b", "x"), ("c", "y")] {
        let mut map = config_map(name);
        map["metadata"]["labels"] = json!({"team": team});
        admin.post(MAPS, &map).await.expect(201);
    }
    let at = mark();
    admin.delete(&format!("{MAPS}/a")).await.expect(200);
    admin.patch(&format!("{MAPS}/b"), MERGE, &json!({"data": {"a": "2"}})).await.expect(200);
    admin.post(MAPS, &config_map("d")).await.expect(201);

    let get = async |rest: &str| admin.get(&format!("{at}{MAPS}{rest}")).await;
    assert_eq!(get("/b").await.expect(200)["data"]["a"], "1");
    get("/d").await.rejected(404, "NotFound");
    assert_eq!(names(&get("?labelSelector=team%3Dx").await.expect(200)), ["a", "b"]);
    let first = get("?labelSelector=team&limit=2").await.expect(200);
    let token = first["metadata"]["continue"].as_str().unwrap();
    let second = get(&format!("?labelSelector=team&limit=2&continue={token}")).await.expect(200);
    assert_eq!([names(&first), names(&second)].concat(), ["a", "b", "c"]);
    let table = [("accept", "application/json;as=Table;v=v1;g=meta.k8s.io")];
    let table = admin.send(Method::GET, &format!("{at}{MAPS}"), &table, "").await.expect(200);
    assert_eq!(table["rows"][0]["cells"][0], "a");
    assert_eq!(
        admin.get(&format!("{at}/apis/apps/v1")).await.expect(200)["groupVersion"],
        "apps/v1"
    );

    admin.post(&format!("{at}{MAPS}"), &config_map("e")).await.rejected(405, "MethodNotAllowed");
    admin.delete(&format!("{at}{MAPS}/b")).await.rejected(405, "MethodNotAllowed");
    for path in [
        format!("{MAPS}?watch=1"),
        format!("{MAPS}?resourceVersion=1"),
        format!("{PODS}/a/exec"),
        format!("{PODS}/a/proxy/x"),
        "/apis/coordination.k8s.io/v1/leases".into(),
        "/metrics".into(),
    ] {
        admin.get(&format!("{at}{path}")).await.rejected(400, "BadRequest");
    }
    let at = async |time: &str| admin.get(&format!("{}/{time}{MAPS}", history::AT_PATH)).await;
    let message = at("2001-01-01T00:00:00Z").await.rejected(410, "Expired");
    assert!(message.contains("has the state from 20"), "{message}");
    at("2999-01-01T00:00:00Z").await.rejected(400, "BadRequest");
    at("yesterday").await.rejected(400, "BadRequest");
    h.stop().await;
}

#[tokio::test]
async fn reading_takes_present_access_and_the_history_verb() {
    let h = Harness::start().await;
    let admin = h.admin();
    admin.post(MAPS, &config_map("a")).await.expect(201);
    admin.post(SECRETS, &json!({"metadata": {"name": "s"}})).await.expect(201);
    let at = mark();
    let map = format!("{MAPS}/a");
    for (user, role) in
        [("admin", "admin"), ("past", "rkube:history"), ("both", "view"), ("both", "rkube:history")]
    {
        bind(&admin, "default", user, role).await;
    }
    let timeline = Query::default().timeline_path(Some("default"));
    let revision = read(&admin, &of(&map)).await.changes[0].revision;
    let versions = history::versions_path(&map, revision);
    let both = h.user("both", None);
    for path in [of(&map), versions, format!("{at}{map}"), format!("{at}{MAPS}")] {
        h.anonymous().get(&path).await.expect(401);
        let message = h.user("admin", None).get(&path).await.rejected(403, "Forbidden");
        assert!(message.contains("cannot history") && message.contains("rkube:history"));
        h.user("past", None).get(&path).await.rejected(403, "Forbidden");
        both.get(&path).await.expect(200);
    }
    bind(&admin, "default", "viewer", "view").await;
    h.user("viewer", None).get(&timeline).await.rejected(403, "Forbidden");
    assert!(
        read(&h.user("admin", None), &timeline).await.changes.is_empty(),
        "only pods are readable"
    );
    for path in [format!("{at}{SECRETS}"), format!("{at}/api/v1/configmaps"), history::PATH.into()]
    {
        both.get(&path).await.rejected(403, "Forbidden");
    }
    // The role `view` includes neither the Secret nor the five RoleBindings.
    let seen = read(&both, &timeline).await;
    assert!(lines(&seen).contains(&"created configmap/a".into()), "{seen:?}");
    assert!(seen.changes.iter().all(|c| !["Secret", "RoleBinding"].contains(&&*c.object.kind)));
    assert_eq!(seen.hidden, 6);
    h.stop().await;
}

#[tokio::test]
async fn history_stops_at_the_creation_of_the_namespace() {
    let h = Harness::with_controllers(&["namespace"]).await;
    let admin = h.admin();
    let maps = format!("{NAMESPACES}/tenant/configmaps");
    let tenant = json!({"metadata": {"name": "tenant"}});
    let map = format!("{maps}/old");
    admin.post(NAMESPACES, &tenant).await.expect(201);
    admin.post(&maps, &config_map("old")).await.expect(201);
    let at = mark();
    admin.delete(&format!("{NAMESPACES}/tenant")).await.expect(200);
    admin.until(NAMESPACES, |all| all.iter().all(|ns| ns["metadata"]["name"] != "tenant")).await;
    let revision = read(&admin, &of(&map)).await.changes[0].revision;
    assert_eq!(names(&admin.get(&format!("{at}{maps}")).await.expect(200)), ["old"]);

    admin.post(NAMESPACES, &tenant).await.expect(201);
    assert_eq!(names(&admin.get(&format!("{at}{maps}")).await.expect(200)), ["old"]);
    // Even a user who may read the past of all namespaces is no administrator.
    for role in ["view", "rkube:history"] {
        let binding = json!({"metadata": {"generateName": "b-"}, "subjects": [{"kind": "User", "name": "next"}],
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": role}});
        admin
            .post("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", &binding)
            .await
            .expect(201);
    }
    let next = h.user("next", None);
    assert_eq!(read(&next, &of(&map)).await.changes, []);
    next.get(&history::versions_path(&map, revision)).await.rejected(404, "NotFound");
    for path in [&map, &maps, &format!("{NAMESPACES}/tenant")] {
        next.get(&format!("{at}{path}")).await.rejected(410, "Expired");
    }
    let all = next.get(&format!("{at}/api/v1/configmaps")).await;
    assert!(all.headers["warning"].to_str().unwrap().contains("namespace"));
    assert!(!names(&all.expect(200)).contains(&"old"));
    for namespace in [Some("tenant"), None] {
        let timeline = Query { unfold: true, ..Query::default() }.timeline_path(namespace);
        let changes = read(&next, &timeline).await.changes;
        assert!(changes.iter().all(|change| change.object.name != "old"), "{changes:?}");
    }
    h.stop().await;
}

#[tokio::test]
async fn secrets_of_the_past_have_keys_but_no_values() {
    let h = Harness::start().await;
    let admin = h.admin();
    let path = format!("{SECRETS}/s");
    let annotations = json!({rkube_api::meta::LAST_APPLIED: "c2VjcmV0"});
    let metadata = json!({"name": "s", "annotations": annotations});
    let secret = json!({"metadata": metadata, "data": {"a": "c2VjcmV0", "b": "c2VjcmV0"}});
    admin.post(SECRETS, &secret).await.expect(201);
    admin.patch(&path, MERGE, &json!({"data": {"a": "c2VjcmV0Mg=="}})).await.expect(200);
    let at = mark();

    let changes = read(&admin, &of(&path)).await;
    assert_eq!(lines(&changes), ["created secret/s", "changed secret/s; data.a: changed"]);
    let versions = history::versions_path(&path, changes.changes[0].revision);
    // The Secret has not changed since, and must still be redacted.
    for path in [versions, format!("{at}{path}"), format!("{at}{SECRETS}")] {
        let text = admin.get(&path).await.expect(200).to_string();
        assert!(!text.contains("c2VjcmV0") && text.contains(REDACTED_ANNOTATION), "{text}");
    }
    let past = admin.get(&format!("{at}{path}")).await.expect(200);
    assert_eq!(past["data"], json!({"a": "", "b": ""}));
    let message = admin.put(&path, &past).await.rejected(403, "Forbidden");
    assert!(message.contains("has no values"), "{message}");
    h.stop().await;
}
