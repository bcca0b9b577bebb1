//! nftables change notifications from the kernel. Other processes that write rules (Docker, ufw, an administrator who
//! reloads a ruleset file) may flush our rules or drop our packets.

use crate::command::tables;
use crate::family::FamilyKeywords;
use crate::netlink::{Listener, messages};
use nix::libc::NETLINK_NETFILTER;
use rkube_api::family::{Dual, Family};
use std::collections::BTreeSet;
use std::io;

/// The bit of the netlink group for nftables changes.
const NFTABLES_GROUP: u32 = 1 << 6;
/// The nftables subsystem ID, which is the upper byte of a message type.
const SUBSYSTEM: u8 = 10;
/// The lower bytes of message types.
const NFT_MSG_NEWTABLE: u8 = 0;
const NFT_MSG_DELTABLE: u8 = 2;
const NFT_MSG_NEWCHAIN: u8 = 3;
const NFT_MSG_DELCHAIN: u8 = 5;
const NFT_MSG_NEWRULE: u8 = 6;
const NFT_MSG_DELRULE: u8 = 8;
/// Ends the messages of a transaction.
const NFT_MSG_NEWGEN: u8 = 15;
/// The attribute with the table's name in all these messages, and those with a chain's name.
const NFTA_TABLE: u16 = 1;
const NFTA_RULE_CHAIN: u16 = 2;
const NFTA_CHAIN_NAME: u16 = 3;
const FIRST_ATTRIBUTE_OFFSET: usize = 20;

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

/// Detects that another process has removed or replaced our rules, for example with `nft flush ruleset`, with which many
/// ruleset files begin.
pub struct Guard {
    tables: Vec<String>,
    /// Without notifications, a loss is only noticed at the next change to the table.
    notices: Option<Notices>,
    transaction: Transaction,
    may_be_lost: bool,
}

/// What the transaction whose notifications are being read has done.
#[derive(Default)]
struct Transaction {
    deletes_guarded_table: bool,
    changes_other_table: bool,
    /// The guarded chains that lose rules, each with its table.
    cleared: BTreeSet<(String, String)>,
    /// Those that get rules, or are deleted.
    rewritten: BTreeSet<(String, String)>,
}

impl Transaction {
    fn record(&mut self, change: Change, guarded: &[String]) {
        if !guarded.contains(&change.table) {
            self.changes_other_table = true;
            return;
        }
        let chain = (change.table, change.chain);
        match change.kind {
            NFT_MSG_DELTABLE => self.deletes_guarded_table = true,
            NFT_MSG_DELRULE => _ = self.cleared.insert(chain),
            NFT_MSG_NEWRULE | NFT_MSG_DELCHAIN => _ = self.rewritten.insert(chain),
            _ => {}
        }
    }

    /// The owner of a table writes no other one in the same transaction, so such a transaction has loaded a saved and
    /// outdated ruleset. And if the owner has emptied a chain itself, writing the table again does no harm.
    fn is_damaging(&self) -> bool {
        if self.deletes_guarded_table {
            return self.changes_other_table;
        }
        !self.cleared.is_subset(&self.rewritten)
    }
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
        Guard {
            tables,
            notices: notices.ok(),
            transaction: Transaction::default(),
            may_be_lost: false,
        }
    }

    /// Waits until a table is missing or damaged. A full rewrite deletes the table for a moment, so that notification
    /// alone proves nothing.
    pub async fn lost(&mut self) {
        loop {
            if self.may_be_lost {
                let is_lost = tables()
                    .await
                    .is_ok_and(|there| self.tables.iter().any(|table| !there.contains(table)));
                self.may_be_lost = false;
                if is_lost {
                    break;
                }
            }
            let Some(Notices(listener)) = &mut self.notices else {
                return std::future::pending().await;
            };
            match listener.next().await {
                Ok(Some(batch)) if self.read(&batch) => break,
                Ok(Some(_)) => {}
                Ok(None) => {
                    self.transaction = Transaction::default();
                    self.may_be_lost = true;
                }
                Err(error) => {
                    tracing::warn!(%error, "failed to receive nftables notifications");
                    self.notices = None;
                }
            }
        }
        tracing::info!(tables = ?self.tables, "nftables rules were removed by another process");
    }

    /// Returns whether a batch completes a damaging transaction.
    fn read(&mut self, batch: &[u8]) -> bool {
        let mut is_damaged = false;
        for message in messages(batch) {
            if kind(message) == Some(NFT_MSG_NEWGEN) {
                let transaction = std::mem::take(&mut self.transaction);
                is_damaged |= transaction.is_damaging();
                self.may_be_lost |= transaction.deletes_guarded_table && !is_damaged;
            } else if let Some(change) = change(message) {
                self.transaction.record(change, &self.tables);
            }
        }
        is_damaged
    }
}

/// A message about a table, a chain or a rule.
struct Change {
    kind: u8,
    table: String,
    /// Empty for a table.
    chain: String,
}

fn parse(batch: &[u8]) -> Vec<Notice> {
    let notice = |change: Change| match change.kind {
        NFT_MSG_DELTABLE => Notice::Gone(change.table),
        _ => Notice::Changed(change.table),
    };
    let mut notices: Vec<Notice> = messages(batch).filter_map(change).map(notice).collect();
    notices.dedup();
    notices
}

fn kind(message: &[u8]) -> Option<u8> {
    let [kind, subsystem] = u16::from_ne_bytes([message[4], message[5]]).to_le_bytes();
    (subsystem == SUBSYSTEM).then_some(kind)
}

fn change(message: &[u8]) -> Option<Change> {
    let kind = kind(message)?;
    let chain = match kind {
        NFT_MSG_NEWTABLE | NFT_MSG_DELTABLE => None,
        NFT_MSG_NEWCHAIN | NFT_MSG_DELCHAIN => text_attribute(message, NFTA_CHAIN_NAME),
        NFT_MSG_NEWRULE | NFT_MSG_DELRULE => text_attribute(message, NFTA_RULE_CHAIN),
        _ => return None,
    };
    let family = match message[16] {
        1 => "inet",
        2 => "ip",
        7 => "bridge",
        10 => "ip6",
        _ => return None,
    };
    let table = format!("{family} {}", text_attribute(message, NFTA_TABLE)?);
    Some(Change { kind, table, chain: chain.unwrap_or_default() })
}

fn text_attribute(message: &[u8], wanted: u16) -> Option<String> {
    let mut rest = message.get(FIRST_ATTRIBUTE_OFFSET..)?;
    loop {
        let [length_0, length_1, type_0, type_1] = *rest.first_chunk()?;
        let length = usize::from(u16::from_ne_bytes([length_0, length_1]));
        let value = rest.get(4..length)?;
        if u16::from_ne_bytes([type_0, type_1]) == wanted {
            let text = value.split(|byte| *byte == 0).next()?;
            return Some(String::from_utf8_lossy(text).into());
        }
        rest = rest.get(length.next_multiple_of(4)..)?;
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
    fn only_transactions_of_other_programs_are_damaging() {
        let is_damaging = |changes: &[(u8, &str, &str)]| {
            let mut transaction = Transaction::default();
            for &(kind, table, chain) in changes {
                transaction.record(
                    Change { kind, table: table.into(), chain: chain.into() },
                    &["ours".into()],
                );
            }
            transaction.is_damaging()
        };
        let flush = (NFT_MSG_DELRULE, "ours", "nat");
        let delete = (NFT_MSG_DELTABLE, "ours", "");
        let add = (NFT_MSG_NEWRULE, "ours", "nat");
        assert!(!is_damaging(&[flush, add]));
        assert!(!is_damaging(&[flush, (NFT_MSG_DELCHAIN, "ours", "nat")]));
        assert!(!is_damaging(&[flush, delete, add]));
        assert!(!is_damaging(&[(NFT_MSG_DELRULE, "theirs", "nat")]));
        assert!(is_damaging(&[flush]));
        assert!(is_damaging(&[delete, (NFT_MSG_NEWTABLE, "theirs", ""), add]));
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
