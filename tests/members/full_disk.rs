//! A member with a full disk reports it, its clients fail over, and it recovers automatically.

use crate::Test;
use crate::cluster::Cluster;
use crate::run::{eventually, run};
use futures::StreamExt;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::Api;
use kube::api::{Patch, PatchParams, PostParams, WatchParams};
use serde_json::json;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub const TESTS: &[Test] =
    &[("clients fail over from a member with a full disk", clients_fail_over_from_a_full_disk)];

const FULL_DISK_MEMBER: usize = 2;
/// An upper bound on the time that a client needs to fail over to another member.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(5);

/// A small tmpfs mounted at a member's data directory.
struct SmallDisk(PathBuf);

impl SmallDisk {
    fn mount(dir: &Path) -> Self {
        std::fs::create_dir_all(dir).unwrap();
        let at = dir.display().to_string();
        run("mount", &["-t", "tmpfs", "-o", "size=160m", "tmpfs", &at]).ok();
        SmallDisk(dir.into())
    }

    fn filler(&self) -> PathBuf {
        self.0.join("filler")
    }

    /// Uses up all free space.
    fn fill(&self) {
        let mut file = std::fs::File::create(self.filler()).unwrap();
        let full = std::iter::repeat_with(|| file.write_all(&[7; 4096])).find_map(Result::err);
        assert_eq!(full.unwrap().kind(), std::io::ErrorKind::StorageFull);
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        run("umount", &["--lazy", &self.0.display().to_string()]);
    }
}

/// Updates a large object until the member has no space left for its log.
fn write_until_full(cluster: &Cluster, writer: &Api<ConfigMap>) {
    let client = cluster.client(FULL_DISK_MEMBER, &[FULL_DISK_MEMBER]);
    let mut written = 0;
    eventually("its disk is full", 60, || {
        written += 1;
        let more = json!({"data": {"large": "x".repeat(900_000), "n": written.to_string()}});
        let patch = Patch::Merge(more);
        cluster.block_on(writer.patch("large", &PatchParams::default(), &patch)).expect("a write");
        let response = cluster.get(&client, "/readyz", Duration::from_secs(2)).expect("a response");
        (response.code != 200).then_some(())
    });
}

fn clients_fail_over_from_a_full_disk() {
    let cluster = Cluster::machines(3);
    let disk = SmallDisk::mount(&cluster.data_dir(FULL_DISK_MEMBER));
    cluster.bootstrap(0);
    cluster.join_all(1..3);
    let maps =
        |members: &[usize]| Api::default_namespaced(cluster.client(FULL_DISK_MEMBER, members));
    let map = |name: &str| serde_json::from_value(json!({"metadata": {"name": name}})).unwrap();
    let healthy: Api<ConfigMap> = maps(&[0]);
    let moving: Api<ConfigMap> = maps(&[FULL_DISK_MEMBER, 0, 1]);
    cluster.block_on(healthy.create(&PostParams::default(), &map("large"))).unwrap();
    let watch = cluster.block_on(moving.watch(&WatchParams::default(), "0")).unwrap();
    disk.fill();
    write_until_full(&cluster, &healthy);

    // Watches on this member are closed, and requests are served by another member.
    let ended =
        async { tokio::time::timeout(FAILOVER_TIMEOUT, watch.for_each(async |_| {})).await };
    cluster.block_on(ended).expect("the watch ends");
    cluster.block_on(async {
        let created = async {
            while let Err(error) = moving.create(&PostParams::default(), &map("elsewhere")).await {
                let kube::Error::Api(status) = &error else { panic!("{error}") };
                let full = status.code == 503 && status.message.contains("no space left");
                assert!(full, "{status:?}");
            }
        };
        tokio::time::timeout(FAILOVER_TIMEOUT, created).await.expect("a write by another member");
        moving.get("elsewhere").await.expect("a read by another member");
    });

    let readyz = cluster.rkubectl(FULL_DISK_MEMBER, &["get", "--raw", "/readyz?verbose"]).fails();
    assert!(readyz.contains("[-]disk failed: no disk space for the write-ahead log"), "{readyz}");
    assert!(readyz.contains("[+]leader ok"), "{readyz}");
    cluster.rkubectl(FULL_DISK_MEMBER, &["get", "--raw", "/livez"]).ok();
    for member in [FULL_DISK_MEMBER, 0] {
        for table in [
            cluster.rkube(member, &["member", "list"]).ok(),
            cluster.rkubectl(member, &["get", "members"]).ok(),
        ] {
            assert_eq!(table.matches("DiskFull").count(), 1, "{table}");
            let row = table.lines().find(|row| row.contains("DiskFull")).unwrap();
            assert!(row.contains("m3"), "{table}");
        }
    }

    std::fs::remove_file(disk.filler()).unwrap();
    cluster.await_ready(FULL_DISK_MEMBER);
    cluster.await_voters(3);
    cluster.rkubectl(FULL_DISK_MEMBER, &["get", "configmap", "elsewhere"]).ok();
}
