//! Keeps a clone of a machine from acting as the original. It has the keys of the node and of the member, so the cluster
//! cannot tell the two apart.
//!
//! A clone has another address, like a machine that has moved. But a moved machine leaves nothing at its former address,
//! whereas the original still presents the node's certificate there. If the original is off, the hardware's UUID decides:
//! a moved machine keeps it, and hypervisors give a clone a new one. The verdict is saved, because neither sign need be
//! present at the clone's next start. Without either sign, the clone counts as moved, and [`report_rivals`] detects the
//! return of the original.

use crate::NodeArgs;
use crate::certificate::Certificate;
use crate::conditions::Conditions;
use crate::files::NodeFiles;
use crate::own_address::is_missing;
use anyhow::{Context, Result, bail};
use rkube_process::file;
use rkube_transport::tls::{self, Verifier};
use rkube_wire::node_conditions::DUPLICATE_AGENT;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

/// In the agent's directory of a clone. It names the original.
const VERDICT_FILE: &str = "clone";
/// The UUID in the firmware's SMBIOS table. Only root can read it, and many Arm boards have none.
const HARDWARE_UUID_FILE: &str = "/sys/class/dmi/id/product_uuid";
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Each agent writes the status of its Node every five minutes.
const RIVAL_TIMEOUT: Duration = Duration::from_secs(11 * 60);

/// Fails on a clone. A node of a cluster with other machines waits here for as long as it lacks its `--node-ip`, because it
/// could not be reached, and may be the clone of a machine that is off.
pub async fn ensure_original(args: &NodeArgs, data_dir: &Path, is_member: bool) -> Result<()> {
    let dir = data_dir.join("agent");
    check_verdict(&dir)?;
    let files = NodeFiles::new(&dir);
    let Some(original) = find_original(args, &files, is_member).await? else { return Ok(()) };
    let verdict = dir.join(VERDICT_FILE);
    let written = file::write(&verdict, original.as_bytes(), file::PUBLIC);
    written.with_context(|| format!("failed to write {}", verdict.display()))?;
    // Deleting the verdict must suffice to let the clone replace the original.
    record_hardware(&files)?;
    check_verdict(&dir)
}

fn hardware_uuid() -> Option<String> {
    let content = std::fs::read_to_string(HARDWARE_UUID_FILE).ok()?;
    Some(content.trim().to_owned())
}

/// Saves the hardware's UUID, if it has one, for the comparison at the next start.
pub fn record_hardware(files: &NodeFiles) -> Result<()> {
    hardware_uuid().map_or(Ok(()), |uuid| files.save_hardware_uuid(&uuid))
}

/// Describes the machine of which this one is a clone; `None` if there is no sign of one.
async fn find_original(
    args: &NodeArgs,
    files: &NodeFiles,
    is_member: bool,
) -> Result<Option<String>> {
    let Some(membership) = files.membership()? else { return Ok(None) };
    let configured = args.kubelet.node_ip.map(|ips| ips.primary());
    let Some(previous) = files.address()?.or(configured) else { return Ok(None) };
    let is_only_member = is_member && files.servers()?.len() < 2;
    let must_wait = configured == Some(previous) && !is_only_member;
    let has_other_hardware = match (files.hardware_uuid()?, hardware_uuid()) {
        (Some(saved), Some(current)) => saved != current,
        _ => false,
    };
    let node = Certificate::parse(&membership.certificate)?.node;
    while is_missing(previous) {
        let kubelet = SocketAddr::new(previous, args.kubelet.kubelet_port);
        let response = timeout(PROBE_TIMEOUT, verify_node(kubelet, &node, &membership.ca)).await;
        if let Ok(Ok(())) = response {
            return Ok(Some(format!("node {node}, which runs at {previous}")));
        }
        if must_wait {
            tracing::error!(
                "waiting for the address {previous} of --node-ip; restore it, or set another --node-ip"
            );
            tokio::time::sleep(PROBE_INTERVAL).await;
            continue;
        }
        // The copy of an only member is a separate cluster, and takes nothing over.
        if has_other_hardware && !is_only_member {
            return Ok(Some(format!("node {node}, which ran on other hardware at {previous}")));
        }
        break;
    }
    Ok(None)
}

/// Fails if this machine was found to be a clone.
pub fn check_verdict(agent_dir: &Path) -> Result<()> {
    let verdict = agent_dir.join(VERDICT_FILE);
    let original = match std::fs::read_to_string(&verdict) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        original => original.with_context(|| format!("failed to read {}", verdict.display()))?,
    };
    bail!(
        "this machine is a clone of {original}; to make it a new machine, run `rkube uninstall --delete-data` on it, which \
         deletes its copy of the volumes. To replace the original instead, switch that off permanently, and delete {}",
        verdict.display()
    )
}

/// Succeeds if a server has the key of the node's certificate.
async fn verify_node(address: SocketAddr, node: &str, ca: &str) -> Result<()> {
    let config = tls::client(Verifier::from_pem(ca.as_bytes())?).with_no_client_auth();
    let stream = TcpStream::connect(address).await?;
    TlsConnector::from(Arc::new(config)).connect(node.to_owned().try_into()?, stream).await?;
    Ok(())
}

/// Reports other agents of this node. `rivals` receives the address that one has written over this agent's.
pub async fn report_rivals(
    own: IpAddr,
    mut rivals: watch::Receiver<Option<IpAddr>>,
    conditions: &Conditions,
) -> ! {
    loop {
        let rival = match timeout(RIVAL_TIMEOUT, rivals.changed()).await {
            Ok(Ok(())) => *rivals.borrow_and_update(),
            Ok(Err(_)) => std::future::pending::<!>().await,
            Err(_) => None,
        };
        let Some(rival) = rival else {
            conditions.clear(DUPLICATE_AGENT, "OneAgent", "no other machine acts as this node");
            continue;
        };
        // Both agents must write the same text.
        let message = format!(
            "the machines at {} and {} both act as this node, so one is a clone; switch the clone off, and then restart \
             rkube on the original. This report ends {} minutes later",
            own.min(rival),
            own.max(rival),
            RIVAL_TIMEOUT.as_secs() / 60
        );
        conditions.raise(DUPLICATE_AGENT, "TwoAgents", message);
    }
}
