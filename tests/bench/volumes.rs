//! The backup and the move of a 1 GB volume, beside restic alone and `cp -a`.

use crate::process::rkube;
use crate::{Measurement, Target};
use rkube_testing::machines::Machines;
use std::path::Path;
use std::time::Instant;

const ROUNDS: usize = 3;
const PROFILE: &str = r#"test -e passphrase || echo correct horse battery >passphrase
export RKUBE_BACKUP_VOLUMES=true RKUBE_BACKUP_PASSPHRASE_FILE=passphrase RKUBE_BACKUP_TO=backups \
    RKUBE_BACKUP_SCHEDULE='0 0 29 2 *' RESTIC_PASSWORD=alone RESTIC_REPOSITORY=alone RESTIC_CACHE_DIR=$PWD/cache
data=$(echo b/agent/volumes/pvc-????????-????-????-????-????????????/mount/data)"#;
const CLAIM: &str = "{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: plain},
    provisioner: local.rkube.io, parameters: {unlimited: \"true\"}, volumeBindingMode: WaitForFirstConsumer}
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data, annotations: {
    volume.kubernetes.io/selected-node: b}}, spec: {storageClassName: plain, accessModes: [ReadWriteOnce],
    resources: {requests: {storage: 1Gi}}}}";

pub fn backups() -> Vec<Measurement> {
    let programs = Path::new(&rkube()).parent().expect("a directory").into();
    let machines = Machines::with_profile(programs, 1, "", PROFILE.into());
    let time = |script: &str| {
        machines.shell('a', "sync").ok();
        let start = Instant::now();
        machines.shell('a', script).ok();
        start.elapsed().as_secs_f64()
    };
    // Files count as unchanged only after they are a few seconds old.
    let fill = |size| {
        time(&format!(
            "rm -rf copy; head -c {size} /dev/urandom | split -b 1MB -a 4 - $data/; sleep 3"
        ))
    };
    let peak_memory = || {
        let script = "awk '/VmHWM/ { print $2 / 1024 }' /proc/$(pgrep -x rkube)/status";
        machines.until('b', script).trim().parse::<f64>().expect("a number")
    };
    let backup = "rkubectl volume backup data";
    time(&format!("echo '{CLAIM}' | rkubectl create -f -; restic init"));
    machines.until('a', backup);
    fill("10MB");
    time(backup);
    let before = peak_memory();
    let rounds = [(); ROUNDS].map(|()| {
        fill("1GB");
        ["cp -a $data copy", "restic backup -q copy", backup, backup].map(time)
    });
    let [copy, restic, full, unchanged] = [0, 1, 2, 3].map(|index| {
        let mut times = rounds.map(|round| round[index]);
        times.sort_by(f64::total_cmp);
        times[ROUNDS / 2]
    });
    let moved = time("rkubectl volume move data --to c");
    let below = |name, value, unit, limit, note| Measurement {
        name,
        value,
        unit,
        target: Target::Below(limit),
        note,
    };
    let floor =
        format!("{full:.1} s; restic {restic:.1} s, cp -a {copy:.1} s; medians of {ROUNDS}");
    vec![
        below(
            "backup of 1 GB, relative to restic plus cp -a",
            full / (copy + restic),
            "x",
            1.5,
            floor,
        ),
        below("backup of an unchanged volume", unchanged, "s", 2.0, "1,000 files".into()),
        below(
            "agent's peak memory, beyond that for 10 MB",
            peak_memory() - before,
            "MiB",
            16.0,
            format!("includes a move, which took {moved:.1} s"),
        ),
    ]
}
