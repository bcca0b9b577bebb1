//! Checks the system clock, on which certificates, leases and tokens depend.

use crate::finding::Finding;
use crate::programs;
use crate::setup::{Nodes, Setup};
use std::path::Path;
use std::time::{Duration, SystemTime};

const SUBJECT: &str = "clock";
const REMEDY: &str =
    "as root, run `timedatectl set-ntp true`, or install an NTP client such as chrony";
/// How far the executable's modification time may be in the future.
const MAX_SKEW: Duration = Duration::from_secs(24 * 3600);

pub async fn check(setup: &Setup) -> Finding {
    // A machine without a battery-backed clock starts in the past.
    let written = std::fs::metadata("/proc/self/exe").and_then(|file| file.modified());
    if written.is_ok_and(|written| written > SystemTime::now() + MAX_SKEW) {
        let detail = "the time is earlier than the modification time of rkube's executable";
        return Finding::warning(SUBJECT, detail, REMEDY);
    }
    if matches!(setup.nodes, Nodes::Simulated | Nodes::Namespaces { .. }) {
        return Finding::ok(SUBJECT, "all nodes share this machine's clock");
    }
    let query = ["show", "--property=NTPSynchronized", "--value"];
    let synchronized = if Path::new("/run/systemd/system").exists() {
        programs::run(setup, "timedatectl", &query).await.unwrap_or_default()
    } else {
        String::new()
    };
    match synchronized.trim() {
        "yes" => Finding::ok(SUBJECT, "synchronized"),
        "no" => Finding::warning(SUBJECT, "not synchronized with a time server", REMEDY),
        _ => Finding::ok(SUBJECT, "synchronization is not checked without timedatectl"),
    }
}
