//! The mistakes of a new user, each of which gets its remedy.

use crate::Test;
use crate::cluster::{Cluster, program};
use crate::docker::compose_project::{Project, assert_has};

pub const TESTS: &[Test] = &[("each error names what to type instead", remedies)];

const NAMESPACE: &str = "mistakes";

fn remedies(cluster: &Cluster) {
    let file = "services:
  migrate: {<<: *once, command: ['sleep 1']}
  web: &web {<<: *server, restart: always, depends_on: {migrate: {condition: service_completed_successfully}}}
  worker: *web";
    let project = Project::new(cluster, NAMESPACE, file);
    let progress = project.progress("up -d");
    assert_eq!(progress.matches("Waiting until it completes").count(), 1, "{progress}");

    for (line, remedy) in [
        ("-n mistakes why web", "\trkubectl -n mistakes why deployment/web\n"),
        ("-n mistakes history web", "\trkubectl -n mistakes history deployment/web\n"),
        ("why mistakes", "\trkubectl -n mistakes why"),
        ("-n mistakes logs mistakes-web-1", "compose -p mistakes logs web"),
        ("user create ann --role editor", "view, edit and admin"),
        ("compose events", "events --namespace PROJECT --watch"),
    ] {
        let output = cluster.rkubectl(&Vec::from_iter(line.split(' ')));
        assert_eq!(output.code, 1, "{line}");
        assert_has(&output.stderr, &[remedy]);
    }

    let quota = |memory: &str| {
        let manifest = format!(
            "apiVersion: v1\nkind: ResourceQuota\nmetadata: {{name: q}}\nspec:\n  hard: {{memory: {memory}}}\n"
        );
        cluster.kubectl_with(
            &program("rkubectl"),
            &["-n", NAMESPACE, "apply", "-f", "-"],
            &manifest,
        )
    };
    // The second round patches the object.
    for _ in 0..2 {
        assert_has(&quota("64MB").stderr, &[":5:10: spec.hard.memory", "write 64Mi or 64M"]);
        quota("64Mi").ok();
    }

    let guest = "services: {a: {<<: *server, networks: [other]}}\nnetworks: {other: {external: true, name: mistakes_default}}";
    let guest = Project::new(cluster, "mistakes-guest", guest);
    assert_has(&guest.compose("up -d").stderr, &["error: the default network of the project"]);
    guest.file("manifest.yaml", "apiVersion: v1\nkind: Pod\n");
    assert_has(&guest.compose("-f manifest.yaml config").stderr, &["rkubectl apply -f"]);
    guest.file("old.env", "NAME=web\rTAG=2\r");
    guest.write("services: {a: {image: '${NAME}:${TAG}'}}");
    assert_has(&guest.compose("--env-file old.env config").ok(), &["image: web:2"]);
    project.progress("down -t 0");
}
