//! Warns before a disk of the node is full, and names what is largest and what is growing.

use super::{AMPLE_BYTES, MIN_IDLE_FACTOR, Places, growth, report};
use crate::context::Context;
use anyhow::Result;
use rkube_wire::space::{Amount, Consumer, Disk, Kind};
use rkube_wire::volumes::size_text;
use std::cmp::Reverse;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// How often the consumers are measured while the use of the disk stays at the same percentage.
const REPORT_INTERVAL: Duration = Duration::from_secs(3600);
const WARNING_PERCENT: u64 = 75;
const MAX_NAMED_CONSUMERS: usize = 3;
const REMEDY: &str = "delete files, or enlarge the disk. `rkubectl docker system df --verbose` \
    lists what rkube stores";

/// What a disk is short of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Shortage {
    Space,
    Inodes,
}

impl Shortage {
    /// The shortage of a disk, with the percentage that is used.
    fn of(disk: &Disk) -> Option<(u64, Self)> {
        let space = disk.bytes.used_percent();
        let inodes = disk.inodes.used_percent();
        if space >= WARNING_PERCENT && disk.bytes.free < AMPLE_BYTES && space >= inodes {
            return Some((space, Self::Space));
        }
        (inodes >= WARNING_PERCENT).then_some((inodes, Self::Inodes))
    }

    fn capacity(self, disk: &Disk) -> Amount {
        match self {
            Self::Space => disk.bytes,
            Self::Inodes => disk.inodes,
        }
    }

    fn amount(self) -> fn(&Consumer) -> u64 {
        match self {
            Self::Space => |consumer| consumer.bytes,
            Self::Inodes => |consumer| consumer.inodes,
        }
    }

    fn text(self, amount: u64) -> String {
        match self {
            Self::Space => size_text(amount),
            Self::Inodes => format!("{amount} inodes"),
        }
    }
}

/// The disk that is closest to full, if any is short.
fn fullest(disks: impl IntoIterator<Item = Disk>) -> Option<(Disk, u64, Shortage)> {
    let short = disks.into_iter().filter_map(|disk| {
        let (percent, shortage) = Shortage::of(&disk)?;
        Some((disk, percent, shortage))
    });
    short.max_by_key(|(_, percent, _)| *percent)
}

/// The last report of the disk that the warning is about.
struct Reported {
    disk: Disk,
    percent: u64,
    time: Instant,
}

struct Observer {
    context: Arc<Context>,
    /// The mount point of the image filesystem, once the runtime has reported it.
    images: Option<PathBuf>,
    reported: Option<Reported>,
}

pub async fn run(context: Arc<Context>) {
    let mut observer = Observer { context, images: None, reported: None };
    let mut took = Duration::ZERO;
    loop {
        tokio::time::sleep(CHECK_INTERVAL.max(took * MIN_IDLE_FACTOR)).await;
        let began = Instant::now();
        if let Err(error) = observer.check().await {
            tracing::warn!(error = format!("{error:#}"), "failed to measure the node's disks");
        }
        took = began.elapsed();
    }
}

impl Observer {
    async fn check(&mut self) -> Result<()> {
        let context = &self.context;
        if self.images.is_none() {
            let image_fs = context.runtime.image_fs().await.ok().flatten();
            self.images = image_fs.map(|image_fs| image_fs.mountpoint.into());
        }
        let disks = Places::new(context, self.images.clone()).disks()?;
        let Some((disk, percent, shortage)) = fullest(disks.into_values()) else {
            self.reported = None;
            context.disk_warning.send_if_modified(|warning| warning.take().is_some());
            return Ok(());
        };
        let earlier = self.reported.as_ref().filter(|earlier| earlier.disk.path == disk.path);
        let is_current = |earlier: &Reported| {
            earlier.percent == percent && earlier.time.elapsed() < REPORT_INTERVAL
        };
        if earlier.is_some_and(is_current) {
            return Ok(());
        }
        let measured = report::measure(context).await.inspect_err(|_| {
            let warning = format!("{}; {REMEDY}", state(&disk, shortage));
            context.disk_warning.send_replace(Some(warning));
        })?;
        let Some((mut disk, percent, shortage)) = fullest(measured) else { return Ok(()) };
        name_claims(context, &mut disk.consumers).await;
        let earlier = earlier.map(|earlier| earlier.disk.consumers.as_slice());
        context.disk_warning.send_replace(Some(message(&disk, shortage, earlier)));
        self.reported = Some(Reported { disk, percent, time: Instant::now() });
        Ok(())
    }
}

/// Gives mounted volumes the names of their claims. A node may not read the other PersistentVolumes.
async fn name_claims(context: &Context, consumers: &mut [Consumer]) {
    for consumer in consumers {
        if consumer.kind != Kind::Volume || consumer.writers.is_empty() {
            continue;
        }
        if let Ok(Some((namespace, claim))) = context.objects.claim_of(&consumer.name).await {
            consumer.name = format!("{namespace}/{claim}");
        }
    }
}

fn state(disk: &Disk, shortage: Shortage) -> String {
    let amount = shortage.capacity(disk);
    let free = shortage.text(amount.free);
    format!("the disk of {} is {}% full, with {free} free", disk.path, amount.used_percent())
}

/// The cause, a semicolon and the remedy.
fn message(disk: &Disk, shortage: Shortage, earlier: Option<&[Consumer]>) -> String {
    let amount = shortage.amount();
    let used = shortage.capacity(disk).used();
    // What has less than this cannot be the cause.
    let notable = (used / 100).max(1);
    let ranked = |mut entries: Vec<(String, u64)>| {
        entries.retain(|(_, amount)| *amount >= notable);
        entries.sort_by_key(|(_, amount)| Reverse(*amount));
        let named = entries.iter().take(MAX_NAMED_CONSUMERS);
        let named = named.map(|(name, amount)| format!("{name} ({})", shortage.text(*amount)));
        Vec::from_iter(named).join(", ")
    };
    let consumers = || disk.consumers.iter().filter(|consumer| consumer.kind != Kind::Reserve);

    let mut sizes = Vec::from_iter(consumers().map(|one| (one.description(), amount(one))));
    let accounted: u64 = disk.consumers.iter().map(amount).sum();
    sizes.push(("other files, such as bind mounts".into(), used.saturating_sub(accounted)));
    let mut text = format!("{}. Largest: {}", state(disk, shortage), ranked(sizes));
    if let Some(earlier) = earlier {
        let grown = consumers().map(|one| (one.description(), growth(one, earlier, amount)));
        // A report follows after one percent of the disk, which several consumers may share.
        let fastest = grown.filter(|(_, growth)| *growth >= notable / 4).max_by_key(|one| one.1);
        if let Some((name, growth)) = fastest.filter(|(_, growth)| *growth > 0) {
            text += &format!(". Growing: {name} (by {})", shortage.text(growth));
        }
    }
    format!("{text}; {REMEDY}")
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    fn disk(total_gib: u64, free_gib: u64, free_inodes: u64) -> Disk {
        Disk {
            path: "/data".into(),
            bytes: Amount { total: total_gib * GIB, free: free_gib * GIB },
            inodes: Amount { total: 1000, free: free_inodes },
            consumers: Vec::new(),
        }
    }

    #[test]
    fn large_disk_with_ample_space_causes_no_warning() {
        assert_eq!(Shortage::of(&disk(1000, 150, 900)), None);
        assert_eq!(Shortage::of(&disk(20, 6, 900)), None);
        assert_eq!(Shortage::of(&disk(20, 5, 900)), Some((75, Shortage::Space)));
        assert_eq!(Shortage::of(&disk(1000, 10, 900)), Some((99, Shortage::Space)));
        assert_eq!(Shortage::of(&disk(1000, 150, 200)), Some((80, Shortage::Inodes)));
    }

    #[test]
    fn message_names_the_largest_and_the_growing_consumers() {
        let consumers = |uploads_gib: u64| {
            vec![
                Consumer::new(Kind::Container, "shop/web", 32 << 10),
                Consumer::new(Kind::Volume, "shop/uploads", uploads_gib * GIB),
                Consumer::new(Kind::Volume, "shop/db", 9 * GIB),
            ]
        };
        let disk = Disk { consumers: consumers(4), ..disk(20, 2, 900) };
        let expected = "the disk of /data is 90% full, with 2Gi free. Largest: volume shop/db (9Gi), \
            other files, such as bind mounts (4.9Gi), volume shop/uploads (4Gi). \
            Growing: volume shop/uploads (by 1Gi); delete files";
        let text = message(&disk, Shortage::Space, Some(&consumers(3)));
        assert!(text.starts_with(expected), "{text}");
    }
}
