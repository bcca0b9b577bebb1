//! A site on one machine with little memory and disk space, beside builds that need more.
//!
//! The machine has its own `/proc/meminfo`, because other tests change the memory of the host. The limits of cgroups, the
//! kernel's kills and the disk are real.

use crate::StandaloneTest;
use crate::cluster::demo_images;
use crate::run::eventually;
use crate::support::machine::Machine;

pub const TESTS: &[StandaloneTest] =
    &[("site_survives_shortages_of_memory_and_disk_space (make soak NAME=waits)", shortages)];

const COMPOSE: &str = "name: site
services:
  web: {image: base, command: [sleep, '9999'], init: true, restart: always}";
/// The argument of `sleep` that identifies the command of a build.
const BUILD_SLEEP: u32 = 7777;

struct Site(Machine);

impl Site {
    fn start() -> Self {
        let site = Self(Machine::start());
        site.shell(
            "touch meminfo; mkdir data context
            truncate --size 1G disk; mkfs.ext4 -q disk; mount -o loop disk data",
        );
        site.set_available_mib(300);
        site.shell("mount --bind meminfo /proc/meminfo");
        site.0.serve(&["--eviction-hard=memory.available<100Mi,nodefs.available<600Mi"]);
        site.0.container_after("");
        std::fs::write(site.0.dir.path().join("compose.yaml"), COMPOSE).unwrap();
        site.shell(&format!(
            "skopeo copy -q oci:{}/web_1 oci-archive:base.tar:base:latest
            rkube image load base.tar
            rkubectl delete pod p --wait=false
            rkubectl compose up --wait",
            demo_images().display()
        ));
        site
    }

    #[track_caller]
    fn shell(&self, script: &str) -> String {
        self.0.shell(script).ok()
    }

    /// Overwrites the file in place, so that the agent never finds it empty.
    fn set_available_mib(&self, mib: u32) {
        let kib = mib << 10;
        let unused = "MemFree: 0 kB\nInactive(file): 0 kB\nAnonPages: 0 kB";
        self.shell(&format!(
            "printf 'MemTotal: 786432 kB\nMemAvailable: {kib:9} kB\n{unused}\n' 1<>meminfo"
        ));
    }

    /// Builds an image with one command, and returns the error.
    fn failed_build(&self, command: &str) -> String {
        let dockerfile = format!("FROM base\nRUN {command}\n");
        std::fs::write(self.0.dir.path().join("context/Dockerfile"), dockerfile).unwrap();
        self.0.shell("HOME=$PWD rkubectl build context").fails()
    }

    fn sleeping_build(&self) -> Option<String> {
        let found = self.0.run(&["pgrep", "-xf", &format!("sleep {BUILD_SLEEP}")]);
        found.stdout.lines().next().map(str::to_owned)
    }

    fn wait_for_why(&self, arguments: &str, expected: &str) {
        eventually(&format!("why reports {expected:?}"), 60, || {
            let report = self.0.shell(&format!("rkubectl why {arguments}")).stdout;
            report.contains(expected).then_some(())
        });
    }

    fn running_pods(&self) -> String {
        self.shell("rkubectl -n site get pods --field-selector=status.phase=Running -o name")
    }
}

fn shortages() {
    let site = Site::start();
    let memory =
        "rkubectl get node m -o 'jsonpath={.status.capacity.memory} {.status.allocatable.memory}'";
    assert_eq!(site.shell(memory), "768Mi 512Mi");
    let first_pod = site.running_pods();
    assert_eq!(first_pod.lines().count(), 1);

    build_is_limited_to_the_spare_memory(&site);
    stages_share_the_spare_memory(&site);
    build_is_cancelled_when_memory_runs_low(&site);
    build_is_cancelled_when_the_disk_runs_low(&site);
    assert_eq!(site.running_pods(), first_pod);
    let events = site.shell("rkubectl get events -A");
    assert!(!events.contains("EvictionThresholdMet"), "{events}");

    site.shell("rkubectl compose exec -T web sh -c 'echo precious >/state'");
    stopped_service_returns(&site);
    volume_that_fills_the_disk_harms_nothing_else(&site);
    assert_eq!(site.running_pods(), first_pod);
    assert_eq!(site.shell("rkubectl compose exec -T web cat /state"), "precious\n");
    site.0.cleanup();
}

fn build_is_limited_to_the_spare_memory(site: &Site) {
    // The shell succeeds although `dd` is killed.
    let error = site.failed_build("dd if=/dev/zero of=/dev/null bs=400M count=1; true");
    let expected = "Dockerfile:2: the command ran out of memory: the node could spare 180 MiB";
    assert!(error.contains(expected), "{error}");
}

fn stages_share_the_spare_memory(site: &Site) {
    let hold = "dd if=/dev/zero bs=120M count=1 | sleep";
    let stages = format!("{hold} 15\nFROM base\nRUN {hold} 16\nCOPY --from=0 /bin /first");
    let error = site.failed_build(&stages);
    assert!(error.contains("ran out of memory: the node could spare 180 MiB"), "{error}");
    eventually("the next build gets a new limit", 30, || {
        let path =
            "/sys/fs/cgroup$RKUBE_CGROUP_ROOT/builds /sys/fs/cgroup/*$RKUBE_CGROUP_ROOT/builds";
        site.0.shell(&format!("ls -d {path}")).stdout.is_empty().then_some(())
    });
}

fn build_is_cancelled_when_memory_runs_low(site: &Site) {
    let error = std::thread::scope(|scope| {
        let build = scope.spawn(|| site.failed_build(&format!("sleep {BUILD_SLEEP}")));
        eventually("the build runs", 60, || site.sleeping_build());
        let idle = site.shell(
            "cd /sys/fs/cgroup; [ ! -d cpu ] || cd cpu; cat .$RKUBE_CGROUP_ROOT/builds/cpu.idle",
        );
        site.set_available_mib(60);
        eventually("the build is killed", 30, || site.sleeping_build().is_none().then_some(()));
        site.set_available_mib(300);
        assert!(idle.lines().all(|line| line == "1"), "{idle}");
        build.join().unwrap()
    });
    let shortage = "ran low on memory (memory.available: 60 MiB available, 100 MiB required)";
    assert!(error.contains(&format!("node m {shortage}, and cancelled the build")), "{error}");
    eventually("why mentions the build", 10, || {
        site.0.shell("rkubectl why -A").stdout.contains(shortage).then_some(())
    });
}

fn build_is_cancelled_when_the_disk_runs_low(site: &Site) {
    let error = site.failed_build("while head -c 20000000 /dev/zero >>/big; do sleep 0.05; done");
    assert!(error.contains("node m ran low on disk space"), "{error}");
    eventually("the space is free again", 30, || {
        let free_mib: u32 = site.shell("df -BM --output=avail data | tr -dc 0-9").parse().unwrap();
        (free_mib > 650).then_some(())
    });
}

fn stopped_service_returns(site: &Site) {
    site.set_available_mib(60);
    site.wait_for_why("-n site", "node m stopped container web for a shortage");
    site.shell(
        r#"rkubectl get --raw /api/v1/nodes/m/proxy/metrics | grep 'kubelet_evictions{eviction_signal="memory.available"}'"#,
    );
    site.set_available_mib(70);
    site.wait_for_why("node/m", "70 MiB available, 100 MiB required");
    site.set_available_mib(300);
    site.shell("rkubectl -n site wait --for=condition=Ready pod --all --timeout=60s");
}

fn volume_that_fills_the_disk_harms_nothing_else(site: &Site) {
    site.shell("rkubectl docker run -d --name uploader -v uploads:/data base");
    let portions = || site.shell("ls data/agent/reserve").lines().count();
    let whole_reserve = portions();
    let fill = "rkubectl docker exec uploader dd if=/dev/zero of=/data/big bs=1M";
    let error = site.0.shell(fill).fails();
    assert!(error.contains("No space left on device"), "{error}");
    site.wait_for_why("node/m", "Largest: volume docker-run/uploads");
    site.shell("rkubectl wait --for=condition=DiskPressure node/m --timeout=60s");
    // The pressure begins before the disk is full.
    eventually("the node releases a part of its reserve", 60, || {
        (portions() < whole_reserve).then_some(())
    });
    let report = site.shell("rkubectl docker system df -v");
    let is_listed = |line: &str| line.starts_with("Local Volumes") && line.contains("/uploads");
    assert!(report.lines().any(is_listed), "{report}");
    site.shell(
        "rkubectl docker system prune --all --force
        rkubectl docker run --rm -v uploads:/data --entrypoint rm base /data/big
        rkubectl docker exec uploader true",
    );
}
