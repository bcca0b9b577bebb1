//! Freezes pods for a limited time, whatever happens to the agent.

use crate::host::cgroup::Freezer;
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, HashMap};
use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const MAX_PAUSE: Duration = Duration::from_secs(10);
/// How long the end of a pause is remembered for the probes that started before it.
const RECORD_TTL: Duration = Duration::from_secs(3600);

/// Thaws at the end of its input, which includes the agent's death, or at the deadline.
const WATCHDOG: &str = r#"trap '' HUP INT TERM; timeout -s KILL "$1" cat; shift
while [ $# -gt 0 ]; do echo "$1" >"$2"; shift 2; done"#;

#[derive(Default)]
pub struct Pauses {
    /// The end of each pod's last pause, by UID.
    ends: Mutex<HashMap<String, Instant>>,
    /// Held during a pause, whose end would otherwise thaw the pods of another.
    turn: Mutex<()>,
}

/// Thaws its pods when dropped.
pub struct Pause<'a> {
    record: &'a Pauses,
    pods: &'a BTreeMap<String, Freezer>,
    watchdog: Child,
    pub start: Instant,
    _turn: MutexGuard<'a, ()>,
}

impl Pauses {
    pub fn was_paused_since(&self, uid: &str, time: Instant) -> bool {
        self.ends.lock().get(uid).is_some_and(|end| *end >= time)
    }

    /// Returns once all processes of these pods are frozen.
    pub fn begin<'a>(&'a self, pods: &'a BTreeMap<String, Freezer>) -> io::Result<Pause<'a>> {
        let _turn = self.turn.lock();
        let start = Instant::now();
        let mut watchdog = Command::new("sh");
        watchdog.args(["-c", WATCHDOG, "rkube-thaw", &MAX_PAUSE.as_secs().to_string()]);
        for freezer in pods.values() {
            watchdog.arg(freezer.thawed()).arg(&freezer.control);
        }
        watchdog.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).process_group(0);
        let mut pause = Pause { record: self, pods, watchdog: watchdog.spawn()?, start, _turn };
        pause.record_end(start + MAX_PAUSE);
        pods.values().try_for_each(Freezer::freeze)?;
        for freezer in pods.values() {
            while !freezer.is_frozen()? {
                pause.check()?;
                std::thread::sleep(Duration::from_millis(1));
            }
        }
        Ok(pause)
    }
}

impl Pause<'_> {
    /// Fails if the pods may be running again.
    pub fn check(&mut self) -> io::Result<()> {
        if self.start.elapsed() >= MAX_PAUSE {
            return Err(io::Error::other(format!(
                "the changed files could not be copied within a pause of {MAX_PAUSE:?}; let the annotation \
                 rkube.dev/backup-command write a dump into the volume, and set rkube.dev/backup=live"
            )));
        }
        match self.watchdog.try_wait()? {
            Some(status) => Err(io::Error::other(format!(
                "the process that limits the pause has ended ({status})"
            ))),
            None => Ok(()),
        }
    }

    /// Thaws the pods. Fails unless they were frozen until now.
    pub fn end(mut self) -> io::Result<()> {
        self.check()?;
        self.pods.values().try_for_each(|freezer| {
            if freezer.is_frozen()? {
                Ok(())
            } else {
                Err(io::Error::other("a pod was thawed during the pause"))
            }
        })
    }

    fn record_end(&self, end: Instant) {
        let mut ends = self.record.ends.lock();
        ends.retain(|_, end| end.elapsed() < RECORD_TTL);
        ends.extend(self.pods.keys().map(|uid| (uid.clone(), end)));
    }
}

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        self.pods.values().for_each(Freezer::thaw);
        self.record_end(Instant::now());
        // Waiting closes its input, and keeps it from ending a later pause.
        let _ = self.watchdog.wait();
    }
}
