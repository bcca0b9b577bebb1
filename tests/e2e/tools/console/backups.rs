//! The page of a volume, in a cluster with backups.

use super::operations::confirm;
use super::start;
use crate::cluster::{Cluster, demo_images};
use crate::docker::compose_project::Project;

pub fn restore() {
    let dir = tempfile::tempdir().unwrap();
    let passphrase = dir.path().join("passphrase");
    std::fs::write(&passphrase, "a passphrase for the test").unwrap();
    let location = dir.path().join("backups");
    std::fs::create_dir(&location).unwrap();
    let mut cluster = Cluster::stopped(1, &demo_images());
    cluster.flags = vec![
        format!("--backup-to={}", location.display()),
        format!("--backup-passphrase-file={}", passphrase.display()),
        "--backup-volumes".into(),
    ];
    cluster.up();
    let file = "services: {db: {<<: *server, restart: always, volumes: ['data:/data']}}\nvolumes: {data: {}}";
    let project = Project::new(&cluster, "notes", file);
    project.progress("up --wait");
    project.sh("db", "echo saved >/data/note");

    let console = start(&cluster, &[]);
    let browser = console.log_in();
    browser.find("searchbox", "Search all names").fill("notes");
    browser
        .find("region", "Results")
        .with_text("tbody tr:first-child", "")
        .shows("Compose project");
    browser.find("navigation", "Main").find("link", "Volumes").click();
    browser.find("region", "Volumes").find("link", "data").click();
    let data = browser.find("region", "Data");
    data.shows("on node-1").shows("No backup yet");
    let backups = browser.find("region", "Backups");
    for label in ["Back up", "Verify"] {
        backups.find("button", label).click();
        confirm(&browser, label);
    }
    data.shows("Backup succeeded").shows("Verification succeeded");
    data.wait("the times of both", |text| text.matches(" ago").count() == 4);

    project.sh("db", "echo damaged >/data/note");
    backups.find("button", "Restore").click();
    browser.page().with_text("dialog", "").shows("loses all later writes");
    confirm(&browser, "Restore");
    assert_eq!(project.sh("db", "cat /data/note"), "saved\n");
    backups.shows("Previous data");
    browser.goto(&console.url("/objects/notes/persistentvolumeclaims/data"));
    browser.find("region", "Data").shows("Restore succeeded");
    assert_eq!(browser.take_errors(), [""; 0]);
    project.progress("down -v -t 0");
    cluster.stop_and_check_cleanup();
}
