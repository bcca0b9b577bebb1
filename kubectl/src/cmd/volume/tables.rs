//! Prints lists of volumes and of backups.

use crate::listing::Output;
use jiff::Timestamp;
use rkube_api::registry::human_duration;
use rkube_cli::context::Context;
use rkube_wire::volumes::deleted::Deleted;
use rkube_wire::volumes::standby::{State, Status};
use rkube_wire::volumes::{Backup, Row, Unclaimed, size_text};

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

fn status(row: &Row) -> String {
    let why = format!("see `rkubectl why pvc/{}`", row.name);
    if row.lost {
        "lost".into()
    } else if row.unreadable {
        "unreadable".into()
    } else if let Some(reason) = &row.not_covered {
        format!("not covered: {reason}")
    } else if row.failure.is_some() {
        format!("backup failed: {why}")
    } else if row.problem.is_some() {
        format!("backup problem: {why}")
    } else if row.last_backup.is_none() {
        "no backup yet".into()
    } else {
        "covered".into()
    }
}

/// A heading, whether the table has the column, and its cell.
type Column<'a> = (&'a str, bool, &'a dyn Fn(&Row) -> Option<String>);

impl Output {
    pub fn volumes(&self, ctx: &Context, rows: &[Row], with_namespace: bool) {
        let ago = |time: Option<Timestamp>| Some(format!("{} ago", age(ctx, time?)));
        let has_verified = rows.iter().any(|row| row.last_verified.is_some());
        let has_standby = rows.iter().any(|row| row.standby.is_some());
        let columns: [Column; 9] = [
            ("NAMESPACE", with_namespace, &|row| Some(row.namespace.clone())),
            ("NAME", true, &|row| Some(row.name.clone())),
            ("NODE", true, &|row| row.node.clone()),
            ("SIZE", true, &|row| row.size.clone()),
            ("USED", true, &|row| row.used_bytes.map(size_text)),
            ("LAST BACKUP", true, &|row| ago(row.last_backup)),
            ("VERIFIED", has_verified, &|row| ago(row.last_verified)),
            ("STANDBY", has_standby, &|row| Some(standby(ctx, row.standby.as_ref()?))),
            ("STATUS", true, &|row| Some(status(row))),
        ];
        let shown = Vec::from_iter(columns.iter().filter(|(_, is_shown, _)| *is_shown));
        let header = Vec::from_iter(shown.iter().map(|(heading, ..)| *heading));
        let cells =
            |row: &Row| shown.iter().map(|(.., cell)| cell(row).unwrap_or("-".into())).collect();
        self.print(ctx, "volumes", rows, &header, cells);
    }

    pub fn unclaimed(&self, ctx: &Context, names: &[Unclaimed]) {
        let cells = |one: &Unclaimed| vec![one.namespace.clone(), one.name.clone()];
        self.print(ctx, "backups without a claim", names, &["NAMESPACE", "NAME"], cells);
    }

    pub fn deleted(&self, ctx: &Context, volumes: &[Deleted]) {
        let header = ["ID", "NAMESPACE", "NAME", "NODE", "USED", "DELETED"];
        self.print(
            ctx,
            "deleted volumes",
            volumes,
            &header,
            |Deleted { id, node, data, .. }| {
                vec![
                    id.clone(),
                    data.claim.namespace.clone(),
                    data.claim.name.clone(),
                    node.clone(),
                    size_text(data.used_bytes),
                    format!("{} ago", age(ctx, data.time)),
                ]
            },
        );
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
