//! Which data a restore selects, and for which claims.

use crate::site::{Application, CLAIMS, Site, restore};
use kube::api::Patch;
use rkube_api::claims::{LOCAL_NODE, SWITCHING};
use rkube_api::extensions::standby::{ROLES, Roles};
use rkube_wire::volumes::{Action, Backup, Row, Source, Unclaimed, standby};
use serde_json::json;

const LOST: Action = Action::Replace(Source::BackupIfLost);
const PREVIOUS: Action = Action::Replace(Source::Previous);

#[track_caller]
fn assert_has(output: &str, part: &str) {
    assert!(output.contains(part), "{part:?} is not in:\n{output}");
}

async fn lose_all(application: &Application<'_>) {
    for claim in CLAIMS {
        application.lose(claim).await;
    }
}

/// Changes the tags of all snapshots so far.
fn retag(site: &Site, change: impl Fn(&mut Vec<String>)) {
    let mut state = site.nodes.state.lock();
    state.repositories.values_mut().flatten().for_each(|(snapshot, _)| change(&mut snapshot.tags));
}

#[tokio::test]
async fn recovery_takes_the_newest_moment_that_all_claims_have() {
    let site = Site::start().await;
    for is_of_earlier_version in [false, true] {
        let application = site.application("a").await;
        application.back_up("whole").await;
        application.write("partial").await;
        site.nodes.state.lock().max_uploads = Some(1);
        assert_has(&application.output("data", Action::Backup).await, "unreachable");
        site.nodes.state.lock().max_uploads = None;
        if is_of_earlier_version {
            retag(&site, Vec::clear);
        }
        lose_all(&application).await;

        assert_has(&application.output("data", LOST).await, "lacks the data that log had");
        assert_eq!(application.read().await, "a:whole a:whole");
        assert_eq!(application.output("log", LOST).await, "persistentvolumeclaim/log has its data");
    }
}

#[tokio::test]
async fn recovery_does_not_say_that_an_unreadable_volume_has_its_data() {
    let site = Site::start().await;
    let application = site.application("a").await;
    application.back_up("saved").await;
    lose_all(&application).await;
    // The directory of the volume remains.
    let remains = (application.volume_name("data"), Vec::new());
    site.nodes.state.lock().disks.get_mut("a").unwrap().diverged.extend([remains]);

    let output = application.output("data", LOST).await;
    assert!(output.starts_with("skipped claim data: its node has the volume"), "{output}");
    assert_eq!(application.read().await, "a:lost a:lost");
}

#[tokio::test]
async fn recovery_replaces_no_data_that_is_present() {
    let site = Site::start().await;
    let application = site.application("a").await;
    let backup = application.back_up("saved").await;
    application.write("newer").await;
    application.lose("data").await;
    assert_has(
        &application.output("data", LOST).await,
        "claim log is part of the same backup, and still has data",
    );
    assert_eq!(application.read().await, "a:lost a:newer");

    let alone = Action::Replace(Source::Backup { claim: "data".into(), id: backup.id });
    assert_has(
        &application.output("data", alone).await,
        "claim log belongs to the same pods and is not part",
    );
    assert_eq!(application.read().await, "a:saved a:newer");
}

#[tokio::test]
async fn restore_replaces_only_the_claims_that_the_user_has_confirmed() {
    let site = Site::start().await;
    let application = site.application("a").await;
    let backup = application.back_up("saved").await;
    application.write("newer").await;
    let unaware = Backup { with: Vec::new(), ..backup };
    assert_has(&application.output("data", restore(&unaware)).await, "have changed");
    assert_eq!(application.read().await, "a:newer a:newer");
}

#[tokio::test]
async fn claims_of_a_stopped_application_remain_a_set() {
    let site = Site::start().await;
    let application = site.application("a").await;
    application.back_up("running").await;
    application.stop_pod().await;
    let backup = application.back_up("stopped").await;
    application.write("upgraded").await;
    application.run("data", restore(&backup)).await;
    assert_eq!(application.read().await, "a:stopped a:stopped");
}

#[tokio::test]
async fn all_previous_data_is_listed_and_restored_as_it_was_replaced() {
    let site = Site::start().await;
    let application = site.application("a").await;
    let backups = [application.back_up("monday").await, application.back_up("tuesday").await];
    application.write("wednesday").await;
    for backup in &backups {
        application.run("data", restore(backup)).await;
    }
    application.run("log", PREVIOUS).await;
    assert_eq!(application.read().await, "a:monday a:monday");

    let previous: Vec<Backup> = application.call("data", Action::ListPrevious).await;
    assert_eq!(previous.len(), 2);
    application.run("data", restore(&previous[0])).await;
    assert_eq!(application.read().await, "a:wednesday a:wednesday");
}

#[tokio::test]
async fn recovery_stops_at_a_later_claim_and_backups_without_a_claim_are_listed() {
    let site = Site::start().await;
    let application = site.application("a").await;
    application.back_up("trial").await;
    // The objects are older than these backups, so the cluster has never known their claims.
    let real = application.back_up("real").await;
    {
        let repositories = &mut site.nodes.state.lock().repositories;
        let (path, snapshots) =
            repositories.iter_mut().find(|(path, _)| path.contains("/data/")).unwrap();
        let later = vec![snapshots.pop().unwrap()];
        let (namespace, _) = path.split_once("/data/").unwrap();
        let paths = ["data", "uploads"].map(|claim| format!("{namespace}/{claim}/later-uid"));
        repositories.extend(paths.map(|path| (path, later.clone())));
    }
    lose_all(&application).await;
    assert_has(&application.output("data", LOST).await, &format!("data --from {}", real.id));
    assert_eq!(application.read().await, "a:lost a:lost");
    application.run("data", restore(&real)).await;
    assert_eq!(application.read().await, "a:real a:real");

    let unclaimed: Vec<Unclaimed> = application.call("", Action::ListUnclaimed).await;
    assert_eq!(
        unclaimed,
        [Unclaimed { namespace: application.namespace.clone(), name: "uploads".into() }]
    );
}

#[tokio::test]
async fn claims_that_were_deleted_together_are_described_by_their_backups() {
    let site = Site::start().await;
    let application = site.application("a").await;
    application.back_up("saved").await;
    application.stop_pod().await;
    application.delete_claim("log").await;
    let backups: Vec<Backup> = application.call("data", Action::Backups).await;
    assert!(backups[0].with.is_empty() && backups[0].lacks.is_empty(), "{backups:?}");

    application.delete_claim("data").await;
    let backups: Vec<Backup> = application.call("data", Action::Backups).await;
    for template in [&backups[0].template, &backups[0].with[0].template] {
        assert_eq!(
            template.as_ref().unwrap().tags(),
            ["class=local", "size=1Gi", "access=ReadWriteOnce"]
        );
    }
}

#[tokio::test]
async fn replacement_has_the_size_and_the_blocks_that_its_data_had() {
    let site = Site::start().await;
    let application = site.application("a").await;
    let volume = application.volume_name("data");
    site.nodes.state.lock().small_blocks.insert(volume.clone());
    application.run("data", Action::Move(Some("b".into()))).await;
    assert!(site.nodes.state.lock().small_blocks.remove(&volume));

    application.start_pod().await;
    let backup = application.back_up("saved").await;
    retag(&site, |tags| {
        tags.retain(|tag| !tag.starts_with("size="));
        tags.extend(["size=2Gi".into(), "small-blocks".into()]);
    });
    let expand_on_request = async {
        for claim in CLAIMS {
            let request = async || {
                json!(application.claims().get(claim).await.unwrap().spec)["resources"]["requests"]
                    .take()
            };
            while request().await["storage"] != "2Gi" {
                tokio::time::sleep(std::time::Duration::from_millis(20)).await;
            }
            let expanded = Patch::Merge(json!({"spec": {"capacity": request().await}}));
            site.volumes()
                .patch(&application.volume_name(claim), &Default::default(), &expanded)
                .await
                .unwrap();
        }
        std::future::pending().await
    };
    let output = tokio::select! {
        output = application.output("data", restore(&backup)) => output,
        never = expand_on_request => never,
    };
    assert_has(&output, "claim data had 2Gi at the time of its backup, so its request was raised");
    let state = site.nodes.state.lock();
    assert_eq!(state.sizes[&volume], Some(2 << 30));
    assert!(state.small_blocks.contains(&volume));
}

#[tokio::test]
async fn list_shows_a_lasting_problem_and_only_backups_at_the_present_destination() {
    let site = Site::start().await;
    let application = site.application("a").await;
    let state = async || {
        let rows: Vec<Row> = application.call("", Action::List).await;
        json!([rows[0].last_backup.is_some(), rows[0].problem])
    };
    for problem in [Some("locked"), None] {
        site.nodes.state.lock().problem = problem.map(String::from);
        application.back_up("saved").await;
        assert_eq!(state().await, json!([true, problem]));
    }
    site.publish("https://bucket/elsewhere").await;
    assert_eq!(state().await, json!([false, null]));
}

#[tokio::test]
async fn directory_that_is_not_mounted_gets_no_new_marker() {
    let site = Site::start().await;
    let application = site.application("a").await;
    let dir = tempfile::tempdir().unwrap();
    let location = dir.path().join("backups");
    site.publish(location.to_str().unwrap()).await;
    std::fs::remove_dir_all(&location).unwrap();
    site.publish(location.to_str().unwrap()).await;
    assert!(!location.exists());
    assert_has(&application.output("data", Action::Backups).await, "mount the backup directory");
}

#[tokio::test]
async fn recovery_ignores_recorded_copies_that_no_node_has() {
    let site = Site::start().await;
    let application = site.application("a").await;
    application.back_up("saved").await;
    application.replicate("copied").await;
    let uid = application.claims().get("data").await.unwrap().metadata.uid;
    let time = jiff::Timestamp::now();
    let status = json!({"uid": uid, "node": "b", "copiedAt": time, "diverged": [{"node": "a", "time": time}]});
    let patch =
        Patch::Merge(json!({"metadata": {"annotations": {standby::STATUS: status.to_string()}}}));
    application.claims().patch("data", &Default::default(), &patch).await.unwrap();
    lose_all(&application).await;
    let recover = || application.output("data", LOST);
    assert_has(&recover().await, "has a standby copy");

    site.nodes.state.lock().disks.clear();
    assert_has(&recover().await, "restored from backup");
    assert_eq!(application.read().await, "a:saved a:saved");
}

#[tokio::test]
async fn restore_unites_a_set_whose_other_part_is_lost_on_another_node() {
    let site = Site::start().await;
    let application = site.application("a").await;
    let backup = application.back_up("saved").await;
    let moved = Patch::Merge(json!({"metadata": {"annotations": {LOCAL_NODE: "b"}}}));
    site.volumes()
        .patch(&application.volume_name("log"), &Default::default(), &moved)
        .await
        .unwrap();
    application.write("newer").await;
    assert_has(&application.output("data", restore(&backup)).await, "are on different nodes");

    application.lose("data").await;
    application.run("data", restore(&backup)).await;
    assert_eq!(application.read().await, "b:saved b:saved");
    assert!(application.has_kept("log", "newer"));
}

#[tokio::test]
async fn promotion_returns_once_the_node_has_opened_all_volumes() {
    let site = Site::start().await;
    let application = site.application("down").await;
    application.replicate("copied").await;
    let plan = application.call("data", Action::PlanPromotion).await;
    application.run("data", Action::Promote(plan)).await;
    assert_eq!(site.nodes.state.lock().disks["b"].volumes.len(), CLAIMS.len());
}

#[tokio::test]
async fn data_in_transit_is_listed_neither_as_lost_nor_as_unreadable() {
    let site = Site::start().await;
    let application = site.application("down").await;
    application.replicate("copied").await;
    let annotate = async |claim, annotations| {
        let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
        let name = application.volume_name(claim);
        site.volumes().patch(&name, &Default::default(), &patch).await.unwrap()
    };
    // Node b has not learned that it is the primary of `data`. Node a has nothing of `log`.
    let roles = Roles::of(&annotate("data", json!({LOCAL_NODE: "b"})).await).unwrap();
    annotate("data", json!({ROLES: roles.with_roles("b", None).text()})).await;
    annotate("log", json!({LOCAL_NODE: "a", SWITCHING: "true"})).await;
    let list = async || {
        let rows: Vec<Row> = application.call("", Action::List).await;
        Vec::from_iter(rows.iter().map(|row| (row.used_bytes, row.lost || row.unreadable)))
    };
    assert_eq!(list().await, [(Some(6), false), (None, false)]);

    annotate("log", json!({SWITCHING: null})).await;
    assert_eq!(list().await, [(Some(6), false), (None, true)]);
}
