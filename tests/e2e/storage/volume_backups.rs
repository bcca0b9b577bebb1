//! Backups, restores and moves of volumes on three machines, with real restic, rclone, PostgreSQL and SQLite. The steps
//! are in `steps/volume_backups.sh` and `steps/restores.sh`.

use crate::MachinesTests;
use crate::docker::compose_project::RKUBECTL;
use Victim::{Agent, HungAgent, Leader, Restic, Target};
use rkube_testing::cluster::demo_images;
use rkube_testing::machines::Machines;
use std::path::Path;

pub const IN_A_DIRECTORY: MachinesTests = MachinesTests {
    // The volumes are included by default.
    start: || start(1, "unset RKUBE_BACKUP_VOLUMES"),
    tests: &[
        ("docker_volumes_are_imported_and_moved", |machines| on_a(machines, "from_docker")),
        ("bind_mounts_on_a_node_are_backed_up", |machines| on_a(machines, "bind_mounts")),
        ("files_keep_their_attributes", |machines| on_a(machines, "files")),
        ("tenants_reach_only_their_own_backups", |machines| on_a(machines, "tenants")),
        ("busy_sqlite_is_copied_consistently", |machines| on_a(machines, "sqlite")),
        ("a_pause_is_limited", |machines| on_a(machines, "long_pause")),
        ("commands_run_and_failures_are_reported", |machines| {
            on_a(machines, "commands_and_failures")
        }),
        ("an_unreadable_file_fails_the_backup_and_displaces_none", unreadable_file),
        ("volumes_of_a_pod_are_restored_together", |machines| on_a(machines, "sets")),
        ("sparse_files_fit_into_their_claim", |machines| on_a(machines, "sparse_files")),
        ("a_damaged_repository_is_reported_and_repaired", |machines| {
            on_a(machines, "damaged_repository")
        }),
        ("compose_replaces_only_a_claim_that_was_never_bound", |machines| {
            on_a(machines, "mistyped_class")
        }),
        ("a_running_site_gets_a_standby_copy", |machines| on_a(machines, "conversion")),
        ("a_drain_moves_volumes", |machines| on_a(machines, "drain")),
    ],
};

pub const INTERRUPTED: MachinesTests = MachinesTests {
    start: start_with_two_backups,
    tests: &[
        ("interrupted_backups_lose_nothing (make soak NAME=volumes)", |machines| {
            interrupt(machines, BACKUP_INTERRUPTIONS)
        }),
        ("interrupted_restores_lose_nothing", |machines| {
            interrupt(machines, RESTORE_INTERRUPTIONS)
        }),
        ("interrupted_moves_lose_nothing (make soak NAME=volumes)", |machines| {
            interrupt(machines, MOVE_INTERRUPTIONS)
        }),
        ("a_committed_operation_is_completed", |machines| on_a(machines, "committed_operation")),
    ],
};

pub const IN_A_BUCKET: MachinesTests = MachinesTests {
    start: start_with_a_bucket,
    tests: &[
        ("busy_postgres_is_restored_from_a_bucket", |machines| on_a(machines, "postgres")),
        (
            "postgres_survives_the_loss_of_all_machines (make soak NAME=volumes)",
            loss_of_all_machines,
        ),
    ],
};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");
const PASSPHRASE: &str = "test -e passphrase || echo correct horse battery >passphrase";

/// `make soak NAME=volumes` checks more copies, and interrupts every step.
pub fn rounds() -> usize {
    std::env::var("RKUBE_VOLUME_ROUNDS").map_or(1, |rounds| rounds.parse().unwrap())
}

fn start(members: usize, profile: &str) -> Machines {
    start_with("restores.sh", members, profile)
}

/// `steps` names further files in `tests/e2e/steps`, separated by spaces.
pub fn start_with(steps: &str, members: usize, profile: &str) -> Machines {
    let files = ["volume_backups.sh"].into_iter().chain(steps.split_whitespace());
    let files =
        Vec::from_iter(files.map(|name| format!("{ROOT}/tests/e2e/steps/{name}"))).join(" ");
    let profile = format!(
        "{PASSPHRASE}; STEPS='{files}' IMAGES={} ROUNDS={}; for file in $STEPS; do . $file; done
        export RKUBE_BACKUP_VOLUMES=true RKUBE_BACKUP_PASSPHRASE_FILE=passphrase RKUBE_BACKUP_KEEP=2 \
            RKUBE_BACKUP_SCHEDULE='0 0 29 2 *' RKUBE_BACKUP_TO=backups\n{profile}",
        demo_images().display(),
        rounds()
    );
    let programs = Path::new(RKUBECTL).parent().unwrap().into();
    Machines::with_profile(programs, members, "--eviction-transition-seconds=5", profile)
}

#[track_caller]
pub fn step(machines: &Machines, on: char, script: &str) -> String {
    let start = std::time::Instant::now();
    let ran = machines.shell(on, script);
    assert!(ran.code == 0, "{script}:\n{}{}", ran.stdout, ran.stderr);
    eprintln!("{:4.0?} on {on}: {script}", start.elapsed());
    ran.stderr
        .lines()
        .filter(|line| line.starts_with("note: "))
        .for_each(|line| eprintln!("{line}"));
    ran.stdout
}

/// Runs a step on the machine `a`.
#[track_caller]
pub fn on_a(machines: &Machines, script: &str) {
    step(machines, 'a', script);
}

/// Changes the file `text` of a claim on its node, which has no kubeconfig unless it is a member.
pub fn write_text(machines: &Machines, claim: &str, text: &str) {
    let node = step(machines, 'a', &format!("node {claim}"));
    let dir = step(machines, 'a', &format!("dir {claim}"));
    step(machines, node.parse().unwrap(), &format!("retry 'echo {text} >{dir}/text'"));
}

fn unreadable_file(machines: &mut Machines) {
    on_a(machines, "back_up_ledger");
    write_text(machines, "damaged", "so that the next backup reads the files");
    on_a(machines, "unreadable_file");
}

#[derive(Clone, Copy, PartialEq)]
enum Victim {
    Agent,
    /// The agent of a move's target.
    Target,
    /// The leader, which also executes the operation.
    Leader,
    Restic,
    /// The agent, which is stopped instead of killed.
    HungAgent,
}

/// An operation, one of its steps, the victims in every run, and further victims in a soak.
type Interruption = (&'static str, &'static str, &'static [Victim], &'static [Victim]);

const BACKUP_INTERRUPTIONS: &[Interruption] = &[
    ("backup left", "shows copying", &[], &[Agent, Leader]),
    ("backup left", "is_frozen", &[Agent, HungAgent], &[Leader]),
    ("backup left", "shows uploading && is_locked", &[Restic], &[Agent, Leader]),
    ("backup left", "pgrep -f \"^restic forget\"", &[], &[Restic, Agent]),
    ("backup left", "shows \"deleting.*\"", &[], &[Leader]),
];

const RESTORE_INTERRUPTIONS: &[Interruption] = &[
    ("restore left --yes", "pgrep -f \"^restic restore --json\"", &[Restic], &[]),
    ("restore left --yes", "shows downloading", &[], &[Agent, Leader]),
    ("restore left --yes", "shows \"stopping.*\"", &[], &[Agent, Leader]),
];

const MOVE_INTERRUPTIONS: &[Interruption] = &[
    ("move left", "shows copying", &[], &[Agent, Target, Leader]),
    ("move left", "shows \"stopping.*\"", &[], &[Agent, Target, Leader]),
    ("move left", "shows \"copying the rest\"", &[Leader], &[Agent, Target]),
];

fn start_with_two_backups() -> Machines {
    let machines = start(3, "");
    on_a(&machines, "start_counter; volume backup left; volume backup left");
    machines
}

fn interrupt(machines: &Machines, interruptions: &[Interruption]) {
    for (operation, condition, always, in_soak) in interruptions {
        let mut victims = always.to_vec();
        if rounds() > 1 {
            victims.extend_from_slice(in_soak);
        }
        for victim in victims {
            let holder: char = machines.until('a', "node left").parse().unwrap();
            let others = Vec::from_iter(Machines::ALL.into_iter().filter(|name| *name != holder));
            let (on, member) = match victim {
                Leader => [machines.leader(); 2].into(),
                Target => (others[0], others[1]),
                _ => (holder, others[1]),
            };
            let signal = match victim {
                Restic => "-KILL -x restic",
                HungAgent => "-STOP -x rkube",
                _ => "-KILL -x rkube",
            };
            let arguments =
                operation.replace("move left", &format!("move left --to {}", others[0]));
            step(
                machines,
                on,
                &format!(
                    "interrupt {} '{arguments}' '{condition}' '{signal}'",
                    Machines::address(member)
                ),
            );
            if operation.starts_with("backup") {
                step(machines, on, "is_counting");
            }
            match victim {
                Restic => {}
                HungAgent => drop(step(machines, on, "pkill -CONT -x rkube")),
                _ => {
                    machines.until(on, "! pgrep -x -r DRS 'rkube|restic'");
                    machines.start_rkube(on);
                }
            }
            machines.await_health();
            on_a(machines, "has_recovered");
        }
    }
    on_a(machines, "repositories_are_intact");
}

/// The profile for backups to a bucket, which `serve` starts on the machine a. It has a current restic, whereas the other
/// tests use the distribution's.
pub fn bucket_profile() -> String {
    format!(
        "export PATH={ROOT}/target/s3/bin:$PATH AWS_ACCESS_KEY_ID=key-id AWS_SECRET_ACCESS_KEY=secret-key
        RKUBE_BACKUP_TO=http://{}:9000/bucket/site
        test ! -e restored || RKUBE_BACKUP_SCHEDULE='* * * * *'
        serve() {{ mkdir -p store/bucket; setsid -f rclone serve s3 store --auth-key key-id,secret-key --addr :9000 >rclone.log 2>&1; }}",
        Machines::address('a')
    )
}

fn start_with_a_bucket() -> Machines {
    let machines = start(1, &bucket_profile());
    on_a(&machines, "serve; start_shop");
    machines
}

fn loss_of_all_machines(machines: &mut Machines) {
    on_a(machines, "unmount_cache; rkube backup create $RKUBE_BACKUP_TO");
    Machines::ALL.into_iter().for_each(|name| machines.power_off(name));
    machines.boot('a');
    on_a(
        machines,
        "rm -rf a b c; touch restored; serve; retry 'rkube backup list $RKUBE_BACKUP_TO'",
    );
    on_a(machines, "rkube backup restore $(rkube backup list $RKUBE_BACKUP_TO | tail -1)");
    machines.start_rkube('a');
    on_a(machines, "retry 'k get --raw /api/v1/nodes/a/proxy/images'; restore_shop");
}
