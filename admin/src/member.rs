//! `rkube member`: lists, removes and revokes control-plane members, and recovers from a lost quorum
//! ([`crate::recover`]).

use crate::args::{AdminArgs, MemberCommand, Removal};
use crate::{client, election, recover, revoke};
use anyhow::{Context, Result, bail};
use kube::Client;
use rkube_apiserver::membership::requests::{self, two_voters_warning};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::fmt::Write;

/// Runs a subcommand of `rkube member`.
pub async fn run(command: MemberCommand) -> Result<()> {
    match command {
        MemberCommand::List(args) => list(&args).await,
        MemberCommand::Measure(args) => {
            let peers = peer_addresses(&client::admin(&args).await?).await?;
            election::measure(&args.data.data_dir, &peers).await
        }
        MemberCommand::Remove(args) => remove(&args.admin, &args.removal).await.map(drop),
        MemberCommand::Revoke(args) => {
            let name = remove(&args.keys.admin, &args.removal).await?;
            revoke::removed_member(&args.keys, &name).await
        }
        MemberCommand::Recover(args) => recover::run(&args).await,
    }
}

/// `rkube node revoke`. Warns if the node is also a member, for which this is not sufficient.
pub async fn revoke_node(admin: &AdminArgs, name: &str) -> Result<()> {
    let client = client::admin(admin).await?;
    revoke::node(&client, name).await?;
    if peer_addresses(&client).await?.contains_key(name) {
        eprintln!(
            "A member has the same name and holds the cluster's keys. Revoke it too: rkube member revoke {name}"
        );
    }
    Ok(())
}

/// The fields of a `MemberList` that are displayed.
#[derive(Deserialize)]
struct Members {
    items: Vec<Member>,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default)]
struct Member {
    metadata: Metadata,
    spec: Spec,
    status: Status,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default)]
struct Metadata {
    name: String,
}

#[derive(Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Spec {
    id: String,
    voter: bool,
    peer_address: String,
}

#[derive(Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Status {
    role: String,
    health: String,
    version: String,
    term: Option<u64>,
    applied_index: Option<u64>,
    lag: Option<u64>,
}

impl Member {
    fn is_reachable(&self) -> bool {
        !self.status.health.starts_with("Unreachable")
    }
}

async fn members(client: &Client) -> Result<Members> {
    let request = http::Request::get("/apis/rkube.dev/v1/members").body(Vec::new())?;
    client.request(request).await.context("failed to list members")
}

/// Returns the members' peer addresses by name.
pub async fn peer_addresses(client: &Client) -> Result<BTreeMap<String, String>> {
    let members = members(client).await?.items.into_iter();
    Ok(members.map(|member| (member.metadata.name, member.spec.peer_address)).collect())
}

async fn list(args: &AdminArgs) -> Result<()> {
    let members = members(&client::admin(args).await?).await?;
    print!("{}", table(&members.items));
    for remark in warnings(&members.items) {
        eprintln!("{remark}");
    }
    Ok(())
}

const HEADER: [&str; 9] =
    ["ID", "NAME", "ROLE", "TERM", "APPLIED", "LAG", "VERSION", "ADDRESS", "STATUS"];

fn table(members: &[Member]) -> String {
    let number = |n: Option<u64>| n.map(|n| n.to_string()).unwrap_or_default();
    let mut rows = vec![HEADER.map(str::to_owned)];
    rows.extend(members.iter().map(|m| {
        [
            m.spec.id.clone(),
            m.metadata.name.clone(),
            m.status.role.clone(),
            number(m.status.term),
            number(m.status.applied_index),
            number(m.status.lag),
            m.status.version.clone(),
            m.spec.peer_address.clone(),
            m.status.health.clone(),
        ]
        .map(|text| if text.is_empty() { "-".into() } else { text })
    }));
    columns(&rows)
}

/// Formats rows as a table with aligned columns.
pub fn columns<const N: usize>(rows: &[[String; N]]) -> String {
    let widths: Vec<usize> =
        (0..N).map(|i| rows.iter().map(|row| row[i].chars().count()).max().unwrap_or(0)).collect();
    let mut text = String::new();
    for row in rows {
        let cells = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:<width$}"));
        let _ = writeln!(text, "{}", cells.collect::<Vec<_>>().join("  ").trim_end());
    }
    text
}

/// Returns warnings about the control plane's health, to print below the table.
fn warnings(members: &[Member]) -> Vec<String> {
    let mut warnings = Vec::new();
    let voters: Vec<&Member> = members.iter().filter(|m| m.spec.voter).collect();
    let unreachable: Vec<&str> =
        voters.iter().filter(|m| !m.is_reachable()).map(|m| &*m.metadata.name).collect();
    if voters.len() - unreachable.len() < voters.len() / 2 + 1 {
        warnings.push(format!(
            "No quorum: {} of {} voting members are reachable, {} are needed; missing: {}. This is the view of one \
             member, which may be isolated, so also run this command on the others. Only if they are permanently \
             lost: `rkubectl cluster recover`, or `rkube member recover` on this machine",
            voters.len() - unreachable.len(),
            voters.len(),
            voters.len() / 2 + 1,
            unreachable.join(", ")
        ));
    } else if !voters.is_empty() && members.iter().all(|m| m.status.role != "leader") {
        warnings.push("No leader at present: an election is in progress.".into());
    }
    warnings.extend(two_voters_warning(voters.len()).map(|w| format!("Warning: {w}")));
    warnings
}

#[derive(Deserialize)]
struct Removed {
    id: String,
    name: String,
}

/// Removes a member and returns its name.
async fn remove(admin: &AdminArgs, args: &Removal) -> Result<String> {
    let valid = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'.' | b'_');
    if args.member.is_empty() || !args.member.bytes().all(valid) {
        bail!("{:?} is neither the name nor the id of a member", args.member);
    }
    let client = client::admin(admin).await?;
    let removed = request_removal(&client, &args.member, args.force).await?;
    println!("member {} ({}) removed", removed.name, removed.id);
    Ok(removed.name)
}

async fn request_removal(client: &Client, member: &str, force: bool) -> Result<Removed> {
    let path = format!("{}/{member}?force={force}", requests::PATH);
    let request = http::Request::delete(path).body(Vec::new())?;
    client.request(request).await.map_err(|error| match error {
        kube::Error::Api(status) => anyhow::anyhow!("{}", status.message),
        error => anyhow::Error::new(error).context(format!("failed to remove member {member}")),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn members(health: [&str; 3], leader: usize) -> Vec<Member> {
        let items: Vec<_> = (0..3)
            .map(|i| {
                let unreachable = health[i].starts_with("Unreachable");
                let mut status = json!({
                    "role": if i == leader { "leader" } else { "voter" },
                    "health": health[i], "version": "0.1.0",
                });
                if !unreachable {
                    status["term"] = 5.into();
                    status["appliedIndex"] = (100 - i).into();
                    status["lag"] = i.into();
                }
                json!({
                    "metadata": {"name": format!("m{}", i + 1)},
                    "spec": {"id": format!("a{i}"), "voter": true, "apiURL": "https://h:6443",
                        "peerAddress": format!("10.0.0.{}:2380", i + 1)},
                    "status": status,
                })
            })
            .collect();
        serde_json::from_value::<Members>(json!({"kind": "MemberList", "items": items}))
            .unwrap()
            .items
    }

    #[test]
    fn members_are_printed_as_a_table() {
        let text = table(&members(["Ok", "Ok", "Unreachable: connection refused"], 0));
        let expected = "\
ID  NAME  ROLE    TERM  APPLIED  LAG  VERSION  ADDRESS        STATUS
a0  m1    leader  5     100      0    0.1.0    10.0.0.1:2380  Ok
a1  m2    voter   5     99       1    0.1.0    10.0.0.2:2380  Ok
a2  m3    voter   -     -        -    0.1.0    10.0.0.3:2380  Unreachable: connection refused
";
        assert_eq!(text, expected);
    }

    #[test]
    fn unhealthy_control_planes_produce_warnings() {
        assert!(warnings(&members(["Ok", "Ok", "Unreachable: x"], 0)).is_empty());
        let lost = warnings(&members(["NoLeader: for 9 s", "Unreachable: x", "Unreachable: y"], 9));
        assert_eq!(lost.len(), 1);
        assert!(
            lost[0].contains("1 of 3 voting members are reachable, 2 are needed"),
            "{}",
            lost[0]
        );
        assert!(lost[0].contains("missing: m2, m3"), "{}", lost[0]);
        let elects = warnings(&members(["NoLeader", "NoLeader", "Ok"], 9));
        assert!(elects[0].contains("No leader"), "{elects:?}");
        let two = warnings(&members(["Ok", "Ok", "Ok"], 0)[..2]);
        assert!(two[0].contains("two voting members"), "{two:?}");
        assert!(warnings(&members(["Ok", "Ok", "Ok"], 0)[..1]).is_empty());
    }
}
