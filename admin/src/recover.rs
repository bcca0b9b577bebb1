//! `rkube member recover`: turns a surviving member into a single-member cluster after a majority of the members is
//! permanently lost.
//!
//! Before changing anything, it queries the last log index of every reachable member and reports what may be lost. The
//! new cluster has a new ID, so former members that return cannot bring their state into it. They are told to stop as
//! soon as they contact the recovered member's former identity.

use crate::args::MemberRecoverArgs;
use crate::member::columns;
use crate::peer_config;
use anyhow::{Context, Result, bail};
use rkube_apiserver::membership::store_setup::{self, Identity, LogEnd, Member, Role};
use rkube_apiserver::pki::member_file::{FormerIdentity, MemberFile};
use rkube_apiserver::{ApiServerConfig, HexId};
use rkube_peer::{Inbox, PeerStatus, Peers, Rejection};
use std::io::{IsTerminal, Write};
use std::time::Duration;
use tokio::runtime::Handle;

const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

/// Runs `rkube member recover`.
pub async fn run(args: &MemberRecoverArgs) -> Result<()> {
    let config = ApiServerConfig::new(&args.data.data_dir);
    let key = args.encryption_key_file.clone();
    let dir = config.store_dir();
    if store_setup::member_in(&config)?.is_none() {
        bail!("there is no member in {}", config.data_dir.display());
    }
    let survey = store_setup::log_end(&dir, key.clone())
        .with_context(|| format!("failed to read the Raft log in {}", config.data_dir.display()))?;
    let reports = query_members(&config, &survey).await?;
    print!("{}", table(&survey, &reports));
    for line in check_recovery(&survey, &reports, args.accept_loss)? {
        println!("{line}");
    }
    if !args.yes {
        confirm(&config)?;
    }
    // The member gets a new identity, which is read from the store's files from now on.
    MemberFile::forget(&dir)?;
    FormerIdentity::append(&dir, survey.identity)?;
    let identity = store_setup::recover(&dir, key)
        .with_context(|| format!("failed to recover {}", config.data_dir.display()))?;
    print!("{}", next_steps(&config, &survey, identity));
    Ok(())
}

/// Another member and its last log index, or the error from querying it.
type LogReport = (Member, Result<u64, String>);

async fn query_members(config: &ApiServerConfig, survey: &LogEnd) -> Result<Vec<LogReport>> {
    let own = survey.identity.member_id;
    let others: Vec<Member> = survey.members.iter().filter(|m| m.id != own).cloned().collect();
    if others.is_empty() {
        return Ok(Vec::new());
    }
    let settings = peer_config::load(config, survey.identity)?;
    let peers = Peers::new(settings, QueryOnly(survey.identity), Handle::current());
    let responses = peers.statuses(&others, STATUS_TIMEOUT).await;
    let last = |response: Result<PeerStatus, _>| match response {
        Ok(status) => Ok(status.last_index.max(status.commit)),
        Err(error) => Err(rkube_peer::PeerError::to_string(&error)),
    };
    Ok(others.into_iter().zip(responses).map(|(m, (_, reply))| (m, last(reply))).collect())
}

/// An inbox that rejects all incoming peers, for sending status requests only.
struct QueryOnly(Identity);

impl Inbox for QueryOnly {
    fn identity(&self) -> Identity {
        self.0
    }

    fn admit(&self, _: u64) -> Result<(), Rejection> {
        Err(Rejection::Unknown)
    }

    async fn receive(&self, _: u64, _: bytes::Bytes) {}

    fn link_lost(&self, _: u64) {}

    fn reported_removed(&self, _: u64) {}

    async fn drain(&self) {}

    fn status(&self) -> PeerStatus {
        let Identity { cluster_id, member_id } = self.0;
        PeerStatus { cluster_id, member_id, ..PeerStatus::default() }
    }
}

fn table(survey: &LogEnd, reports: &[LogReport]) -> String {
    let row = |cells: [&str; 6]| cells.map(str::to_owned);
    let mut rows = vec![row(["ID", "NAME", "ROLE", "ADDRESS", "LAST INDEX", "STATUS"])];
    for member in &survey.members {
        let report = reports.iter().find(|(m, _)| m.id == member.id).map(|(_, result)| result);
        let (last, status) = match report {
            None => (survey.last_index.to_string(), format!("this one, term {}", survey.last_term)),
            Some(Ok(last)) => (last.to_string(), "answers".into()),
            Some(Err(why)) => ("-".into(), format!("unreachable: {why}")),
        };
        let role = match member.role {
            Role::Voter => "voter",
            Role::Learner => "learner",
        };
        let id = HexId(member.id).to_string();
        let name = &member.info.name;
        let address = &member.info.peer_address;
        rows.push(row([&id, name, role, address, &last, &status]));
    }
    columns(&rows)
}

/// Checks that recovery is appropriate and returns the warnings to print first.
///
/// # Errors
/// If there is a quorum without this member, or if another member has a longer log and `accept_loss` is not set.
fn check_recovery(
    survey: &LogEnd,
    reports: &[LogReport],
    accept_loss: bool,
) -> Result<Vec<String>> {
    if reports.is_empty() {
        bail!("there is nothing to recover: this is the cluster's only member");
    }
    let voters = survey.members.iter().filter(|m| m.role == Role::Voter).count();
    let majority = voters / 2 + 1;
    let reachable = reports.iter().filter(|(m, a)| m.role == Role::Voter && a.is_ok()).count();
    if reachable >= majority {
        bail!(
            "the quorum is not lost: {reachable} of {voters} voting members are reachable. To remove this \
             member, run `rkube member remove` on one of them"
        );
    }
    let mut lines = Vec::new();
    let ahead = reports.iter().filter_map(|(m, a)| Some((m, *a.as_ref().ok()?)));
    let ahead = ahead.filter(|(_, last)| *last > survey.last_index).max_by_key(|(_, last)| *last);
    if let Some((member, last)) = ahead {
        let name = &member.info.name;
        let lost = last - survey.last_index;
        if !accept_loss {
            bail!(
                "member {name} has {lost} log entries that this one lacks: recover there, or accept \
                 the loss of at most {lost} entries with --accept-loss"
            );
        }
        lines.push(format!("At most {lost} log entries that {name} has are lost: accepted."));
    }
    let unreachable: Vec<&str> =
        reports.iter().filter(|(_, a)| a.is_err()).map(|(m, _)| &*m.info.name).collect();
    if !unreachable.is_empty() {
        lines.push(format!(
            "Any log entries that exist only on {} are lost too.",
            unreachable.join(", ")
        ));
    }
    if survey.members.iter().any(|m| m.id == survey.identity.member_id && m.role == Role::Voter)
        && reachable + 1 >= majority
        && voters > 1
    {
        lines.push(
            "Starting this member would restore the quorum: try that before you continue.".into(),
        );
    }
    Ok(lines)
}

fn confirm(config: &ApiServerConfig) -> Result<()> {
    if !std::io::stdin().is_terminal() {
        bail!("recovery cannot be undone; confirm it with --yes");
    }
    print!(
        "{} becomes a new cluster of one member; the other members cannot rejoin with their old data. Type \
         \"recover\" to continue: ",
        config.data_dir.display()
    );
    std::io::stdout().flush()?;
    let mut typed = String::new();
    std::io::stdin().read_line(&mut typed)?;
    match typed.trim() {
        "recover" => Ok(()),
        _ => bail!("nothing was changed"),
    }
}

fn next_steps(config: &ApiServerConfig, survey: &LogEnd, identity: Identity) -> String {
    let own = survey.identity.member_id;
    let others: Vec<&str> =
        survey.members.iter().filter(|m| m.id != own).map(|m| &*m.info.name).collect();
    let mut text = format!(
        "{} is now cluster {} with one member.\nStart it as before, with `systemctl start rkube` \
         or `rkube server`.\n",
        config.data_dir.display(),
        HexId(identity.cluster_id)
    );
    if !others.is_empty() {
        text.push_str(&format!(
            "The others ({}) stop once they reach this one; until then they may serve clients as if \
             nothing had happened. `rkubectl cluster add` joins them again, with their \
             volumes.\n",
            others.join(", ")
        ));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_apiserver::membership::store_setup::MemberInfo;

    fn survey(voters: u64) -> LogEnd {
        let member = |id: u64| Member {
            id,
            role: Role::Voter,
            info: MemberInfo {
                name: format!("m{id}"),
                peer_address: format!("10.0.0.{id}:2380"),
                ..MemberInfo::default()
            },
        };
        LogEnd {
            identity: Identity { cluster_id: 7, member_id: 1 },
            last_index: 100,
            last_term: 5,
            commit: 100,
            members: (1..=voters).map(member).collect(),
        }
    }

    fn reports(survey: &LogEnd, last: &[Option<u64>]) -> Vec<LogReport> {
        let others = survey.members.iter().skip(1).cloned();
        let results = last.iter().map(|l| l.ok_or_else(|| "connection refused".to_owned()));
        others.zip(results).collect()
    }

    #[test]
    fn recovery_is_rejected_while_a_quorum_exists() {
        let survey = survey(3);
        let error =
            check_recovery(&survey, &reports(&survey, &[Some(90), Some(90)]), true).unwrap_err();
        assert!(error.to_string().contains("2 of 3 voting members are reachable"), "{error}");
        let error = check_recovery(&self::survey(1), &[], true).unwrap_err();
        assert!(error.to_string().contains("nothing to recover"), "{error}");
    }

    #[test]
    fn data_loss_is_reported_and_must_be_accepted() {
        let survey = survey(5);
        let behind = reports(&survey, &[Some(90), None, None, None]);
        let lines = check_recovery(&survey, &behind, false).unwrap();
        assert_eq!(lines, ["Any log entries that exist only on m3, m4, m5 are lost too."]);
        let ahead = reports(&survey, &[Some(123), None, None, None]);
        let error = check_recovery(&survey, &ahead, false).unwrap_err().to_string();
        assert!(
            error.contains("m2 has 23 log entries") && error.contains("--accept-loss"),
            "{error}"
        );
        let lines = check_recovery(&survey, &ahead, true).unwrap();
        assert!(lines[0].contains("At most 23 log entries"), "{lines:?}");
    }

    #[test]
    fn recovery_warns_if_starting_the_member_would_restore_quorum() {
        let survey = survey(3);
        let lines = check_recovery(&survey, &reports(&survey, &[Some(100), None]), false).unwrap();
        assert!(lines.iter().any(|l| l.contains("Starting this member")), "{lines:?}");
        let lines = check_recovery(&survey, &reports(&survey, &[None, None]), false).unwrap();
        assert_eq!(lines, ["Any log entries that exist only on m2, m3 are lost too."]);
    }

    #[test]
    fn the_table_shows_the_last_index_of_each_member() {
        let survey = survey(3);
        let expected = "\
ID                NAME  ROLE   ADDRESS        LAST INDEX  STATUS
0000000000000001  m1    voter  10.0.0.1:2380  100         this one, term 5
0000000000000002  m2    voter  10.0.0.2:2380  90          answers
0000000000000003  m3    voter  10.0.0.3:2380  -           unreachable: connection refused
";
        assert_eq!(table(&survey, &reports(&survey, &[Some(90), None])), expected);
    }
}
