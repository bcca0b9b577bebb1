//! Every write is recorded with its author.

use crate::common::{Harness, config_map};
use http::Method;
use rkube_store::{Author, Key, Scope, Selector};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// The authors of the selected changes, newest first.
async fn authors(h: &Harness, selector: Selector) -> Vec<Option<Author>> {
    let read = h.server.store().read_journal(move |journal| {
        journal.changes(&selector, ..).map(|change| change.unwrap().author).collect()
    });
    read.await.unwrap()
}

fn author(user: &str, impersonator: &str, client: &str, verb: &str) -> Option<Author> {
    let [user, impersonator, client, verb] = [user, impersonator, client, verb].map(String::from);
    Some(Author { user, impersonator, client, verb, subresource: String::new() })
}

#[tokio::test]
async fn writes_record_user_impersonator_client_and_verb() {
    let h = Harness::start().await;
    let ada = h.user("ada", Some("system:masters"));
    let path = format!("{MAPS}?fieldManager=deploy");
    let body = config_map("a").to_string();
    ada.send(Method::POST, &path, &[], body).await.expect(201);
    let as_joe = [
        ("impersonate-user", "joe"),
        ("impersonate-group", "system:masters"),
        ("user-agent", "kubectl/v1.34 (linux)"),
    ];
    ada.send(Method::DELETE, &format!("{MAPS}/a"), &as_joe, "").await.expect(200);
    ada.send(Method::POST, "/rkube/v1/tokens", &[], "").await.json();

    let maps =
        authors(&h, Selector::Scope(Scope::object(&Key::new("configmaps", "default", "a")))).await;
    let expected =
        [author("joe", "ada", "kubectl", "delete"), author("ada", "", "deploy", "create")];
    assert_eq!(maps, expected);
    let tokens = authors(&h, Selector::Scope(Scope::all("secrets"))).await;
    assert!(tokens.contains(&author("ada", "", "unknown", "create")), "{tokens:?}");
    let all = authors(&h, Selector::All).await;
    assert!(all.iter().all(Option::is_some), "the server's own writes have an author too");
    assert!(all.iter().flatten().any(|author| author.user == "rkube-apiserver"));
    h.stop().await;
}
