//! A site on one machine with little memory and disk space, beside builds that need more.
//!
//! The machine has its own `/proc/meminfo`, because other tests change the memory of the host. The limits of cgroups, the
//! kernel's kills and the disk are real.

use crate::StandaloneTest;
use crate::cluster::demo_images;
use crate::run::eventually;
use crate::support::machine::Machine;

pub const TESTS: &[StandaloneTest] =
    &[("builds_yield_to_the_site_and_an_evicted_service_returns", builds_and_eviction)];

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

    fn running_pods(&self) -> String {
        self.shell("rkubectl -n site get pods --field-selector=status.phase=Running -o name")
    }
}

fn builds_and_eviction() {
    let site = Site::start();
    let memory =
        "rkubectl get node m -o 'jsonpath={.status.capacity.memory} {.status.allocatable.memory}'";
    assert_eq!(site.shell(memory), "768Mi 512Mi");
    let first_pod = site.running_pods();
    assert_eq!(first_pod.lines().count(), 1);

    build_is_limited_to_the_spare_memory(&site);
    build_is_cancelled_when_memory_runs_low(&site);
    build_is_cancelled_when_the_disk_runs_low(&site);
    assert_eq!(site.running_pods(), first_pod);
    let events = site.shell("rkubectl get events -A");
    assert!(!events.contains("EvictionThresholdMet"), "{events}");

    evicted_service_returns(&site, &first_pod);
    site.0.cleanup();
}

fn build_is_limited_to_the_spare_memory(site: &Site) {
    // The shell succeeds although `dd` is killed.
    let error = site.failed_build("dd if=/dev/zero of=/dev/null bs=400M count=1; true");
    let expected = "Dockerfile:2: the command ran out of memory: the node could spare 180 MiB";
    assert!(error.contains(expected), "{error}");
}

fn build_is_cancelled_when_memory_runs_low(site: &Site) {
    let error = std::thread::scope(|scope| {
        let build = scope.spawn(|| site.failed_build(&format!("sleep {BUILD_SLEEP}")));
        eventually("the build runs", 60, || site.sleeping_build());
        let idle = site.shell(
            "cd /sys/fs/cgroup; [ ! -d cpu ] || cd cpu; cat .$RKUBE_CGROUP_ROOT/podbuild-*/cpu.idle",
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

fn evicted_service_returns(site: &Site, first_pod: &str) {
    site.set_available_mib(60);
    eventually("the service is evicted", 60, || site.running_pods().is_empty().then_some(()));
    site.set_available_mib(70);
    eventually("why has the present figure", 30, || {
        let report = site.0.shell("rkubectl why node/m").stdout;
        report.contains("70 MiB available, 100 MiB required").then_some(())
    });
    site.set_available_mib(300);
    let replacement = eventually("the service runs", 60, || {
        Some(site.running_pods()).filter(|pod| !pod.is_empty())
    });
    assert_ne!(replacement, first_pod);
}
