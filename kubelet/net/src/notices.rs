//! nftables change notifications from the kernel. Other processes that write rules (Docker, ufw, an administrator who
//! reloads a ruleset file) may flush our rules or drop our packets.

use crate::command::tables;
use crate::family::FamilyKeywords;
use crate::netlink::{Listener, messages};
use netlink_sys::protocols::NETLINK_NETFILTER;
use rkube_api::family::{Dual, Family};
use std::io;

/// The bit of the netlink group for nftables changes.
const NFTABLES_GROUP: u32 = 1 << 6;
/// The nftables subsystem ID, which is the upper byte of a message type.
const SUBSYSTEM: u8 = 10;
/// The lower byte of the message type: for a deleted table, and for new tables and added or deleted chains and rules.
const NFT_MSG_DELTABLE: u8 = 2;
const CHANGE_MESSAGE_TYPES: [u8; 5] = [0, 3, 5, 6, 8];

/// A change to a table, which is named as in `nft`: `ip filter`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// The table was deleted.
    Gone(String),
    /// Chains or rules of the table were added or deleted.
    Changed(String),
    /// The receive buffer overflowed, so notifications were lost.
    Missed,
}

impl Notice {
    /// Whether one of these tables may have been deleted.
    fn may_delete(&self, tables: &[String]) -> bool {
        match self {
            Notice::Gone(gone) => tables.contains(gone),
            Notice::Changed(_) => false,
            Notice::Missed => true,
        }
    }
}

/// A subscription to nftables notifications.
pub struct Notices(Listener);

impl Notices {
    /// Subscribes.
    pub fn open() -> io::Result<Self> {
        Listener::open(NETLINK_NETFILTER, NFTABLES_GROUP).map(Notices)
    }

    /// The next batch of notifications, which may be empty.
    pub async fn next(&mut self) -> io::Result<Vec<Notice>> {
        let batch = self.0.next().await?;
        Ok(batch.map_or_else(|| vec![Notice::Missed], |messages| parse(&messages)))
    }
}

/// Detects the removal of our tables, for example by `nft flush ruleset`, with which many ruleset files begin.
pub struct Guard {
    tables: Vec<String>,
    /// Without notifications, a loss is only noticed at the next change to the table.
    notices: Option<Notices>,
    may_be_lost: bool,
}

impl Guard {
    /// Guards one table, named as in `nft`.
    pub fn of(table: &str) -> Self {
        Guard::new(vec![table.to_owned()])
    }

    /// Guards the table of this name in each IP family.
    pub fn of_families(families: Dual<Family>, name: &str) -> Self {
        Guard::new(families.iter().map(|family| family.table(name)).collect())
    }

    fn new(tables: Vec<String>) -> Self {
        let notices = Notices::open().inspect_err(|error| {
            tracing::warn!(%error, "failed to subscribe to nftables notifications");
        });
        Guard { tables, notices: notices.ok(), may_be_lost: false }
    }

    /// Waits until a table is missing. A full rewrite deletes the table for a moment, so a notification alone proves
    /// nothing.
    pub async fn lost(&mut self) {
        let Some(notices) = &mut self.notices else { return std::future::pending().await };
        loop {
            if self.may_be_lost {
                let is_lost = tables()
                    .await
                    .is_ok_and(|there| self.tables.iter().any(|table| !there.contains(table)));
                self.may_be_lost = false;
                if is_lost {
                    tracing::info!(tables = ?self.tables, "nftables rules were removed by another process");
                    return;
                }
            }
            match notices.next().await {
                Ok(all) => {
                    self.may_be_lost = all.iter().any(|notice| notice.may_delete(&self.tables))
                }
                Err(error) => {
                    tracing::warn!(%error, "failed to receive nftables notifications");
                    return std::future::pending().await;
                }
            }
        }
    }
}

fn parse(batch: &[u8]) -> Vec<Notice> {
    let mut notices: Vec<Notice> = messages(batch).filter_map(notice).collect();
    notices.dedup();
    notices
}

fn notice(message: &[u8]) -> Option<Notice> {
    let [kind, subsystem] = u16::from_ne_bytes([message[4], message[5]]).to_le_bytes();
    if subsystem != SUBSYSTEM {
        return None;
    }
    let family = match message[16] {
        1 => "inet",
        2 => "ip",
        7 => "bridge",
        10 => "ip6",
        _ => return None,
    };
    // In all these messages, the first attribute is the table name.
    let length = usize::from(u16::from_ne_bytes([*message.get(20)?, *message.get(21)?]));
    let name = message.get(24..20 + length)?.split(|byte| *byte == 0).next()?;
    let table = format!("{family} {}", String::from_utf8_lossy(name));
    match kind {
        NFT_MSG_DELTABLE => Some(Notice::Gone(table)),
        kind if CHANGE_MESSAGE_TYPES.contains(&kind) => Some(Notice::Changed(table)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(kind: u8, family: u8, table: &str) -> Vec<u8> {
        let attribute = 4 + table.len() + 1;
        let length = 20 + attribute;
        let mut out = (length as u32).to_ne_bytes().to_vec();
        out.extend((u16::from(SUBSYSTEM) << 8 | u16::from(kind)).to_ne_bytes());
        out.resize(16, 0);
        out.extend([family, 0, 0, 0]);
        out.extend((attribute as u16).to_ne_bytes());
        out.extend([1, 0]);
        out.extend(table.as_bytes());
        out.resize(length.next_multiple_of(4), 0);
        out
    }

    #[test]
    fn messages_identify_the_table() {
        let all = [
            message(6, 2, "filter"),
            message(6, 2, "filter"),
            // A new element of a map
            message(12, 2, "rkube"),
            message(2, 1, "firewalld"),
        ];
        let expected = [Notice::Changed("ip filter".into()), Notice::Gone("inet firewalld".into())];
        assert_eq!(parse(&all.concat()), expected);
        let all = all.concat();
        for end in 0..all.len() {
            assert!(parse(&all[..end]).len() <= 2);
        }
    }
}
