//! The table of keys, its page in the manual, and the reports that follow from it.

use super::*;
use crate::keys::{Handling, SECTIONS};
use std::fmt::Write;

const INTRODUCTION: &str = "# Compose keys

<!-- Generated from compose/planner/src/keys.tbl. To update: UPDATE_REFERENCE=1 cargo test -p rkube-compose-planner --lib -->

This page lists how [`rkubectl compose`](../compose.md) handles each key of a Compose file. A key that is *ignored*
causes a warning. A key that is *rejected*, or that is not listed, stops the command before anything changes. Other keys
that start with `x-` are extensions, which have no effect.

In a heading, `*` stands for a name and `[]` for the items of a list.
";

#[test]
fn reference_page_matches_the_table() {
    let mut page = INTRODUCTION.to_owned();
    for section in SECTIONS.iter() {
        writeln!(page, "\n## `{}`\n\n| Keys | Handling | Details |\n|---|---|---|", section.path)
            .unwrap();
        for row in &section.rows {
            writeln!(page, "| `{}` | {:?} | {} |", row.keys.join("`, `"), row.handling, row.text)
                .unwrap();
        }
    }
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/compose.md");
    if std::env::var_os("UPDATE_REFERENCE").is_some() {
        std::fs::write(path, &page).unwrap();
    }
    assert!(
        std::fs::read_to_string(path).unwrap() == page,
        "{path} is out of date; see its header"
    );
}

#[test]
fn table_has_each_key_once_and_a_remedy_for_each_rejection() {
    let parent_of = |path: &'static str| {
        let path = path.trim_end_matches("[]").trim_end_matches(".*");
        path.rsplit_once('.').unwrap_or(("project", path))
    };
    let nested = Vec::from_iter(SECTIONS[1..].iter().map(|section| parent_of(section.path)));
    let mut expected = Vec::new();
    for section in SECTIONS.iter() {
        let mut seen = std::collections::BTreeSet::new();
        for row in &section.rows {
            assert!(row.keys.iter().all(|key| seen.insert(key)), "{:?}", row.keys);
            assert!(row.handling != Handling::Rejected || row.text.contains("; "), "{}", row.text);
            if row.text == "see below" {
                expected.extend(row.keys.iter().map(|key| (section.path, *key)));
            }
        }
    }
    assert_eq!(std::collections::BTreeSet::from_iter(nested), expected.into_iter().collect());
}

#[test]
fn all_rejections_are_reported_together_with_their_lines() {
    let found = rejections(
        "services:
  proxy:
    image: nginx-proxy
    volumes:
      - /var/run/docker.sock:/var/run/docker.sock
    networks:
      default:
        ipv4_address: 172.20.0.2
  wasm:
    image: app
    runtime: io.containerd.wasmedge.v1
",
    );
    let expected = [
        "compose.yaml:8: services.proxy.networks.default.ipv4_address: pods cannot have fixed",
        "compose.yaml:5: services.proxy.volumes.0: there is no Docker daemon",
        "compose.yaml:11: services.wasm.runtime: this runtime is not supported",
    ];
    assert_eq!(found.len(), expected.len(), "{found:#?}");
    for (found, expected) in found.iter().zip(expected) {
        assert!(found.contains(expected), "{found}");
    }
}

#[test]
fn unknown_key_is_rejected_at_any_depth_and_extensions_are_not() {
    let mut project = load(&web("ports: [80], x-note: 1"));
    assert!(check(&project).unwrap().warnings.is_empty());
    project.model["services"]["web"]["ports"][0]["colour"] = "red".into();
    let error = check(&project).unwrap_err().to_string();
    assert!(error.contains("services.web.ports.0.colour: unknown key"), "{error}");
}

#[test]
fn ignored_key_causes_one_warning_for_all_services() {
    let text = "services:\n  a: {image: a, cpu_shares: 9}\n  b: {image: b, cpu_shares: 9}\n";
    let found = warnings(text);
    let expected = "compose.yaml:2: services.a.cpu_shares (and 1 more): ignored: ";
    assert!(matches!(&found[..], [only] if only.contains(expected)), "{found:?}");
}

#[test]
fn unsupported_values_are_rejected_at_their_key() {
    for (keys, expected) in [
        ("restart: sometimes", "web.restart: expected"),
        ("platform: windows/amd64", "web.platform: nodes run only Linux"),
        ("network_mode: 'container:db'", "web.network_mode: expected"),
        ("pid: 'container:db'", "web.pid: only `host`"),
        ("uts: host", "web.uts: "),
        ("sysctls: {vm.max_map_count: 1}", "web.sysctls.vm.max_map_count: "),
        ("network_mode: host, sysctls: {net.core.somaxconn: 1}", "with `network_mode: host`"),
        ("security_opt: ['seccomp=./profile.json']", "web.security_opt.0: seccomp files"),
        ("devices: [vendor.com/device=all]", "web.devices.0: CDI"),
        ("stop_signal: SIGNONE", "web.stop_signal: unknown signal"),
        ("extra_hosts: ['db=somewhere']", "web.extra_hosts.0: "),
        ("tmpfs: ['/run:size=much']", "web.tmpfs.0: invalid size"),
        ("tmpfs: ['/run:mode=999']", "web.tmpfs.0: invalid mode"),
        ("tmpfs: ['/run:nr_inodes=5']", "\"nr_inodes\" is not supported"),
        ("memswap_limit: 1g", "web.memswap_limit: expected a `mem_limit`"),
        ("cpuset: 3-1", "cpuset"),
        ("cgroup_parent: limited.slice", "web.cgroup_parent: "),
        ("storage_opt: {size: 1G}", "web.storage_opt: "),
        ("blkio_config: {device_read_bps: [{path: /dev/sda, rate: 1m}]}", "do not throttle"),
        (
            "volumes: [{type: bind, source: /a, target: /a, bind: {recursive: disabled}}]",
            "recursive",
        ),
        ("volumes_from: ['container:db']", "web.volumes_from.0: "),
        ("post_start: [{command: id, user: www}]", "web.post_start.0.user: "),
        ("ports: ['1000-3000:1000-3000']", "web.ports: a service can publish at most 1024"),
        ("build: https://example.com/app.git", "web.build.context: remote contexts"),
        ("mem_limit: 1m, mem_reservation: 2m", "web: Kubernetes rejects the resulting Job: "),
    ] {
        let found = rejections(&web(keys));
        assert!(matches!(&found[..], [only] if only.contains(expected)), "{keys}: {found:?}");
    }
}
