//! The services that the paths of a node hold together.

use super::*;
use crate::Binds;

fn remote() -> Inputs {
    Inputs { binds: Binds::Upload { content_hashes: [].into() }, ..Inputs::default() }
}

/// The services of each group that writes to a path.
fn groups(text: &str) -> Vec<String> {
    let groups = planned_with(text, &remote()).path_groups.into_iter();
    let writing = groups.filter(|group| !group.paths.written.is_empty());
    writing.map(|group| Vec::from_iter(group.services).join(" ")).collect()
}

#[test]
fn paths_and_volumes_connect_services() {
    let text = "services:
  writer: {image: a, volumes: ['/srv/media/photos:/p', 'index:/i', '/etc/ssl:/etc/ssl:ro']}
  reader: {image: a, volumes: ['/srv/media:/m:ro']}
  search: {image: a, volumes: ['index:/i']}
  export: {image: a, profiles: [tools], volumes: ['/srv/media/photos/:/p:ro']}
  db: {image: a, volumes: ['pg:/d', '/etc/ssl:/etc/ssl:ro', '/etc/localtime:/etc/localtime']}
  similar: {image: a, volumes: ['/srv/pg2:/d']}
  monitor: {image: a, volumes: ['/:/host:ro', '/etc/localtime:/etc/localtime', './site:/site']}
  agent: {image: a, deploy: {mode: global}, volumes: ['/srv:/srv']}
  shared: {image: a, x-rkube: {any_node: true}, volumes: ['/srv:/srv']}
volumes: {index: null, pg: {driver_opts: {type: none, o: bind, device: /srv/pg}}}";
    assert_eq!(groups(text), ["db", "export reader search writer", "similar"]);
}

#[test]
fn services_on_different_nodes_do_not_share_a_path() {
    let on = |node: &str| {
        format!(
            "{{image: a, volumes: ['/data:/d'], deploy: {{placement: {{constraints: [node.hostname == {node}]}}}}}}"
        )
    };
    assert_eq!(
        groups(&format!("services: {{one: {}, two: {}}}", on("a"), on("b"))),
        ["one", "two"]
    );
    assert_eq!(groups(&format!("services: {{one: {}, two: {}}}", on("a"), on("a"))), ["one two"]);
}

#[test]
fn group_requires_its_node_as_if_the_client_ran_there() {
    let text = web("volumes: ['/srv/pg:/data']") + "  free: {image: a}";
    let draft = planned_with(&text, &remote());
    let path_nodes = draft.path_groups.iter().map(|group| (group.clone(), "n1".into())).collect();
    let plan = planned_with(&text, &Inputs { path_nodes, ..remote() });
    let local = planned_with(&text, &Inputs { binds: Binds::Nodes(vec!["n1".into()]), ..remote() });
    assert!(template(&plan, "web")["spec"]["affinity"]["nodeAffinity"].to_string().contains("n1"));
    assert_eq!(hash(&plan, "web"), hash(&local, "web"));
    assert_eq!(hash(&plan, "free"), hash(&draft, "free"));
}

#[test]
fn writable_sources_of_the_project_get_one_claim_each() {
    let text = "services:
  db: {image: a, volumes: ['./data:/d', './data/wal:/wal', './db.conf:/c:ro', '/srv/media:/m']}
  export: {image: a, volumes: ['./data/dumps:/d:ro']}
  web: {image: a, volumes: ['./site:/site:ro']}";
    let mut inputs =
        Inputs { binds: Binds::Nodes(vec!["a".into()]), links_binds: true, ..Inputs::default() };
    let claims = |plan: &Plan| {
        let claims =
            plan.all_objects().into_iter().filter(|o| o["kind"] == "PersistentVolumeClaim");
        Vec::from_iter(claims.map(|claim| rkube_api::object::name(claim).to_owned()))
    };
    let plan = planned_with(text, &inputs);
    let linked = |service| rkube_api::extensions::linked_paths::paths(template(&plan, service));
    assert_eq!(linked("db"), ["/home/me/shop/data"]);
    assert_eq!(linked("export"), ["/home/me/shop/data"]);
    assert!(linked("web").is_empty());
    let [first] = &claims(&plan)[..] else { panic!("expected one claim") };
    assert!(first.starts_with("bind-data-"), "{first}");

    // The claim of another node stays as it is.
    inputs.claims.insert(first.clone(), None);
    assert_ne!(claims(&planned_with(text, &inputs)), claims(&plan));
    inputs.links_binds = false;
    assert!(claims(&planned_with(text, &inputs)).is_empty());
}
