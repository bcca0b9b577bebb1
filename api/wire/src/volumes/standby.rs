//! Standby copies: what the leader assigns to nodes, what they report, and what a claim records.

use jiff::Timestamp;
use rkube_api::extensions::standby::Roles;
use rkube_api::object::{text, uid};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::net::SocketAddr;
use std::time::Duration;

/// On a claim: its [`Status`].
pub const STATUS: &str = "rkube.dev/standby-status.v1";

/// All that a node needs to replicate a volume without the control plane.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Assignment {
    pub volume: String,
    #[serde(rename = "record")]
    pub roles: Roles,
    pub bytes: u64,
    /// The standby's kubelet.
    pub address: Option<SocketAddr>,
    /// Volumes with the same value are copied at one moment.
    pub group: String,
    /// Whether the standby has a copy, so that other nodes can delete theirs.
    pub release: bool,
}

/// The newest snapshot that a standby has persisted.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Checkpoint {
    pub snapshot: String,
    /// The last moment at which the volume is known to have had this content, by this node's clock.
    pub time: Timestamp,
    /// The primary's epoch.
    pub epoch: u64,
    /// The node that received it.
    pub standby: String,
}

/// The state of a volume on one node.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Report {
    /// `None` if the node has nothing of the volume.
    #[serde(rename = "record")]
    pub roles: Option<Roles>,
    /// Where pods would find the data.
    pub path: String,
    /// For how long the primary and the standby have had no contact.
    pub silence: Duration,
    /// Whether the standby rejects the primary for the rest of this epoch.
    pub sealed: bool,
    /// Whether the primary cannot open or write the data.
    pub lost: bool,
    /// Whether the primary kills the volume's pods and starts none, because its file system has failed.
    pub given_up: bool,
    pub copy: Option<Checkpoint>,
    /// Of `copy`.
    pub age: Duration,
    /// Why the last attempt to copy or to change the role failed.
    pub error: Option<String>,
    /// When this node set aside data with writes that its successor lacks.
    pub diverged: Vec<Timestamp>,
}

/// The state of a claim's standby copy.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Status {
    /// The claim's UID, because a copy of a claim does not have its data.
    pub uid: String,
    pub primary: String,
    /// The standby.
    pub node: Option<String>,
    pub copied_at: Option<Timestamp>,
    pub state: State,
    /// The reason for the state. For [`State::Protected`], it is empty unless the protection has a limit.
    pub message: String,
    /// The oldest first.
    pub diverged: Vec<Diverged>,
    /// The latest.
    pub failover: Option<Failover>,
}

#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum State {
    Protected,
    /// Protection is expected without a change by the user.
    #[default]
    Starting,
    Unprotected,
    /// The primary has failed, and no copy will be promoted automatically.
    Stranded,
}

/// The data that a former primary had when it learned of its successor.
#[derive(Clone, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub struct Diverged {
    pub time: Timestamp,
    pub node: String,
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Failover {
    pub time: Timestamp,
    pub from: String,
    /// Later writes were lost.
    pub copied_at: Timestamp,
    /// Whether the former primary has not reported those writes yet, and the user has not accepted their loss.
    #[serde(default, rename = "unsettled")]
    pub is_unsettled: bool,
}

impl Status {
    /// Parses the annotation of the claim with this UID.
    pub fn parse(annotation: &str, uid: &str) -> Option<Self> {
        serde_json::from_str(annotation).ok().filter(|status: &Self| status.uid == uid)
    }

    pub fn of(claim: &Value) -> Option<Self> {
        Status::parse(text(&claim["metadata"]["annotations"][STATUS]), uid(claim))
    }
}

impl State {
    pub fn text(self) -> &'static str {
        match self {
            State::Protected => "protected",
            State::Starting => "starting",
            State::Unprotected => "unprotected",
            State::Stranded => "needs promotion",
        }
    }
}
