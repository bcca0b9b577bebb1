//! Prints lists of volumes and of backups.

use crate::cmd::listing::Output;
use jiff::Timestamp;
use rkube_api::registry::human_duration;
use rkube_kubectl_core::context::Context;
use rkube_report::volumes::standby::{State, Status};
use rkube_report::volumes::{Backup, Row, size_text};

pub fn age(ctx: &Context, time: Timestamp) -> String {
    human_duration(ctx.now().duration_since(time).as_secs().max(0))
}

/// A cell such as `b, 12s old` or `unprotected (b, 6m old)`.
fn standby(ctx: &Context, status: &Status) -> String {
    let copy = status.node.as_ref().zip(status.copied_at);
    match (copy.map(|(node, time)| format!("{node}, {} old", age(ctx, time))), status.state) {
        (Some(copy), State::Protected) => copy,
        (Some(copy), state) => format!("{} ({copy})", state.text()),
        (None, state) => state.text().into(),
    }
}

impl Output {
    pub fn volumes(&self, ctx: &Context, rows: &[Row], with_namespace: bool) {
        let skipped = usize::from(!with_namespace);
        let has_standby = rows.iter().any(|row| row.standby.is_some());
        let mut header = vec!["NAMESPACE", "NAME", "NODE", "SIZE", "USED", "LAST BACKUP"];
        header.extend(has_standby.then_some("STANDBY").into_iter().chain(["STATUS"]));
        self.print(ctx, "volumes", rows, &header[skipped..], |row| {
            let status = match (&row.not_covered, &row.failure) {
                _ if row.lost => "lost".into(),
                (Some(why), _) => format!("not covered: {why}"),
                (None, Some(_)) => format!("backup failed: see `rkubectl why pvc/{}`", row.name),
                (None, None) if row.problem.is_some() => {
                    format!("backup problem: see `rkubectl why pvc/{}`", row.name)
                }
                (None, None) if row.last_backup.is_none() => "no backup yet".into(),
                (None, None) => "covered".into(),
            };
            let last = row.last_backup.map(|time| format!("{} ago", age(ctx, time)));
            let mut facts =
                vec![row.node.clone(), row.size.clone(), row.used_bytes.map(size_text), last];
            facts.extend(has_standby.then(|| row.standby.as_ref().map(|one| standby(ctx, one))));
            let facts = facts.into_iter().map(|cell| cell.unwrap_or("-".into())).chain([status]);
            [row.namespace.clone(), row.name.clone()]
                .into_iter()
                .skip(skipped)
                .chain(facts)
                .collect()
        });
    }

    pub fn backups(&self, ctx: &Context, backups: &[Backup]) {
        self.print(ctx, "backups", backups, &["ID", "TIME", "AGE", "KIND", "CLAIM"], |backup| {
            let kind = if backup.previous_on.is_some() {
                "previous"
            } else if backup.incomplete || !backup.lacks.is_empty() {
                "incomplete"
            } else if backup.scheduled {
                "scheduled"
            } else {
                "manual"
            };
            let claim = if backup.claim_deleted {
                format!("deleted ({})", backup.claim_uid)
            } else if let Some(host) = &backup.other_cluster {
                format!("other cluster ({host})")
            } else {
                "current".into()
            };
            vec![
                backup.id.clone(),
                format!("{:.0}", backup.time),
                age(ctx, backup.time),
                kind.into(),
                claim,
            ]
        });
    }
}
