//! One tenant misbehaves on a machine that is member and node. Meanwhile a bystander's site fails no request and loses no
//! file, the API responds, and `why` names the cause.

use crate::StandaloneTest;
use crate::cluster::demo_images;
use crate::run::eventually;
use crate::support::machine::Machine;
use std::time::Instant;

pub const TESTS: &[StandaloneTest] =
    &[("a_tenant_harms_no_bystander (make soak NAME=tenant)", misbehaving_tenant)];

const CLIENTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/e2e/outages/tenant_clients.py");

const BYSTANDER: &str = "services:
  web: {image: base, restart: always, x-rkube: {domains: [good.localhost], port: 8080}}";

/// The hash has the cost 12.
const TENANT: &str = "services:
  app:
    image: base
    init: true
    restart: always
    stop_grace_period: 1s
    mem_limit: 256m
    volumes: [files:/data]
    x-rkube:
      domains: [bad.localhost]
      port: 8080
      routes:
        - {path: /admin, users: ['ann:$$2y$$12$$abcdefghijklmnopqrstuuABCDEFGHIJKLMNOPQRSTUVWXYZ0123e']}
volumes: {files: {}}";

/// `tenant` is Compose for the tenant's project. `inside` runs a command in its container, and `spawn` leaves one running
/// there. `clients` starts the clients of a role.
const FUNCTIONS: &str = r#"
tenant() { rkubectl compose -f tenant.yaml -p tenant "$@"; }
inside() { tenant exec -T app sh -c "$1"; }
spawn() { tenant exec -d app sh -c "$1"; }
fails() { ! "$@"; }
clients() {
    : >clients.log
    setsid -f python3 clients.py "$1" bad.localhost >clients.log 2>&1
    timeout 200 sh -c 'until grep ready clients.log; do sleep 0.2; done'
}
"#;

struct Misbehavior {
    what: &'static str,
    script: &'static str,
    /// What `why -A` reports. Empty if the misbehavior is no fault of any object.
    cause: &'static str,
}

const FULL_VOLUME: &str = "Largest: volume tenant/files";

const MISBEHAVIORS: &[Misbehavior] = &[
    Misbehavior {
        what: "its application hangs",
        script: "inside 'killall -STOP httpd'; clients wait",
        cause: "keep failing",
    },
    Misbehavior { what: "its clients send nothing", script: "clients stall", cause: "" },
    Misbehavior { what: "its clients send wrong passwords", script: "clients /admin", cause: "" },
    Misbehavior {
        what: "its application returns errors",
        script: r##"inside 'mkdir -p /www/cgi-bin; cd /www/cgi-bin; printf "#!/bin/sh\necho Status: 500; echo" >bug; chmod +x bug'
            clients /cgi-bin/bug"##,
        cause: "keep failing",
    },
    Misbehavior {
        what: "its application crashes",
        script: r##"inside 'printf "#!/bin/sh\necho panic; exit 3" >/bin/web; killall httpd' || true"##,
        cause: "code 3",
    },
    Misbehavior {
        what: "it runs a fork bomb",
        script: "spawn 'bomb() { while :; do bomb & sleep 1; done; }; bomb 2>/dev/null'",
        cause: "of at most 1000 processes",
    },
    Misbehavior {
        what: "it spins on all cores",
        script: "spawn 'for core in 1 2 3 4 5 6 7 8; do while :; do :; done & done'",
        cause: "",
    },
    Misbehavior {
        what: "it exhausts its memory",
        script: r##"inside 'printf "#!/bin/sh\nexec dd if=/dev/zero of=/dev/null bs=900M" >/bin/web; killall httpd' || true"##,
        cause: "memory",
    },
    Misbehavior {
        what: "it opens all descriptors",
        script: r#"spawn 'cd /tmp; seq 30000 | xargs touch; for reader in 1 2 3 4; do tail -f [0-9]* >/dev/null 2>&1 & done'"#,
        cause: "file descriptors",
    },
    Misbehavior {
        what: "it floods the API",
        script: "for client in 1 2 3 4; do
                setsid -f sh -c 'while :; do rkubectl get all,secrets -n tenant; done # clients.py /' >/dev/null 2>&1
            done",
        cause: "",
    },
    Misbehavior {
        what: "it takes all inodes",
        script: "fails inside 'cd /data; seq 200000 | xargs touch 2>/dev/null'",
        cause: FULL_VOLUME,
    },
    Misbehavior {
        what: "it fills the disk through a volume",
        script: "fails inside 'cat /dev/zero >/data/big'",
        cause: FULL_VOLUME,
    },
    Misbehavior {
        what: "it keeps filling the disk",
        script: "spawn 'while :; do cat /dev/zero >>/data/big 2>/dev/null; sleep 0.2; done'",
        cause: "stopped container app for a shortage",
    },
    Misbehavior {
        what: "it fills the disk with its own files",
        script: "fails inside 'cat /dev/zero >/big'",
        cause: "Largest: files of pod tenant/app",
    },
    Misbehavior {
        what: "it floods its log",
        script: "spawn 'yes $(seq 500) >/proc/1/fd/1'; sleep 30",
        cause: "",
    },
    Misbehavior {
        what: "its build fills the disk",
        script: "printf 'FROM base\nRUN cat /dev/zero >/big\n' >context/Dockerfile
            fails env HOME=$PWD rkubectl build context",
        cause: "cancelled the build",
    },
];

struct Site(Machine);

impl Site {
    fn start() -> Self {
        let machine = Machine::start();
        for (name, content) in [("bystander.yaml", BYSTANDER), ("tenant.yaml", TENANT)] {
            std::fs::write(machine.dir.path().join(name), content).unwrap();
        }
        let site = Self(machine);
        site.shell(&format!(
            "cp {CLIENTS} clients.py; mkdir data context
            truncate --size 2G disk; mkfs.ext4 -q disk; mount -o loop disk data"
        ));
        // The default is a share of the kernel's limit, which this machine has in common with the host.
        site.0.serve(&["--pod-max-pids=1000"]);
        site.0.container_after("");
        site.shell(&format!(
            "skopeo copy -q oci:{}/web_1 oci-archive:base.tar:base:latest
            rkube image load base.tar
            rkubectl compose -f bystander.yaml -p bystander up --wait
            rkubectl compose -p bystander exec -T web sh -c 'echo precious >/state'
            setsid -f python3 clients.py visit good.localhost >visits 2>&1",
            demo_images().display()
        ));
        site
    }

    #[track_caller]
    fn shell(&self, script: &str) -> String {
        self.0.shell(&format!("{FUNCTIONS}\n{script}")).ok()
    }

    fn visits(&self) -> Vec<String> {
        self.shell("cat visits").lines().map(str::to_owned).collect()
    }

    fn endure(&self, Misbehavior { script, cause, .. }: &Misbehavior) {
        self.shell(&format!("tenant up --wait\n{script}"));
        let earlier_visits = self.visits().len();
        eventually(&format!("why reports {cause:?}"), 180, || {
            let report = self.0.shell("rkubectl why -A").stdout;
            assert!(!report.contains("bystander"), "{report}");
            (report.contains(cause) && self.visits().len() > earlier_visits + 50).then_some(())
        });
        self.shell("rkubectl create configmap probe; rkubectl delete configmap probe");
        assert_eq!(
            self.shell("rkubectl compose -p bystander exec -T web cat /state"),
            "precious\n"
        );

        self.shell(
            "pkill -f '[c]lients.py (/|wait|stall)' || true
            tenant down -v; rkubectl volume purge -A --yes
            rkubectl wait --for=condition=DiskPressure=false node/m --timeout=200s",
        );
        eventually("the disk has space", 60, || {
            let report = self.0.shell("rkubectl why node/m").stdout;
            (!report.contains("% full")).then_some(())
        });
        let failures = Vec::from_iter(self.visits().into_iter().filter(|status| status != "200"));
        assert_eq!(failures, [""; 0]);
    }
}

fn misbehaving_tenant() {
    let site = Site::start();
    let selection = std::env::var("RKUBE_MISBEHAVIOR").unwrap_or_default();
    for misbehavior in MISBEHAVIORS.iter().filter(|one| one.what.contains(&selection)) {
        let began = Instant::now();
        eprint!("  {}", misbehavior.what);
        site.endure(misbehavior);
        eprintln!(" ({} s)", began.elapsed().as_secs());
    }
    let restarts = "rkubectl -n bystander get pods -o jsonpath='{..restartCount}'";
    assert_eq!(site.shell(restarts), "0");
    site.0.cleanup();
}
