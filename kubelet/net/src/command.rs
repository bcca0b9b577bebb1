//! Runs `ip` and `nft` with a script on standard input.

use crate::family::FamilyKeywords;
use rkube_api::family::Family;
use std::net::IpAddr;
use std::process::Stdio;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

/// A failed change to the node's network.
#[derive(Debug, thiserror::Error)]
pub enum NetError {
    /// The tool is missing or could not be started.
    #[error(
        "cannot run {tool}: {source}; install the package that has it (iproute2, nftables, wireguard-tools)"
    )]
    Start {
        /// The command, such as `ip` or `nft`.
        tool: &'static str,
        source: std::io::Error,
    },
    /// The tool exited with an error.
    #[error("{tool} failed: {message} (script: {script})")]
    Failed {
        /// The command, such as `ip` or `nft`.
        tool: &'static str,
        /// The tool's standard error.
        message: String,
        /// The tool's input.
        script: String,
    },
    /// Neither the kernel nor `wireguard-go` can create a WireGuard interface.
    #[error(
        "WireGuard is not available on this machine: load the kernel module, or install wireguard-go ({0})"
    )]
    NoWireguard(String),
    /// A socket could not be opened.
    #[error("failed to open a socket: {0}")]
    Socket(std::io::Error),
    /// The kernel rejected a transaction that was sent through netlink.
    #[error("failed to change the elements of the nftables table {table}: {source}")]
    Elements { table: String, source: std::io::Error },
    /// A file could not be read or written.
    #[error("{path}: {source}")]
    File { path: String, source: std::io::Error },
    /// The tool's output could not be parsed.
    #[error("cannot parse the output of {tool}: {message}")]
    InvalidOutput {
        /// The command, such as `ip` or `nft`.
        tool: &'static str,
        message: String,
    },
}

/// Runs `tool args` with `script` on standard input and returns its standard output.
pub async fn run(tool: &'static str, args: &[&str], script: &str) -> Result<String, NetError> {
    let start = |source| NetError::Start { tool, source };
    let mut child = Command::new(tool)
        .args(args)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(start)?;
    if let Some(mut stdin) = child.stdin.take() {
        // A tool that exits early closes the pipe; its exit status reports why.
        let _ = stdin.write_all(script.as_bytes()).await;
    }
    let output = child.wait_with_output().await.map_err(start)?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    Err(NetError::Failed {
        tool,
        message: rkube_process::child::failure(&output),
        script: script.into(),
    })
}

/// Applies an nftables script in one transaction.
pub async fn nft(script: &str) -> Result<(), NetError> {
    run("nft", &["-f", "-"], script).await.map(drop)
}

/// Lists the host's nftables tables as family and name, such as `ip filter`.
pub async fn tables() -> Result<Vec<String>, NetError> {
    run("nft", &["list", "tables"], "").await.map(|output| table_names(&output))
}

fn table_names(output: &str) -> Vec<String> {
    output.lines().filter_map(|line| line.trim().strip_prefix("table ").map(Into::into)).collect()
}

/// Runs `ip` commands, one per line, and stops at the first that fails.
pub async fn ip_batch(script: &str) -> Result<(), NetError> {
    run("ip", &["-batch", "-"], script).await.map(drop)
}

/// The parsed output of `ip -json args`.
pub async fn ip_json(args: &[&str]) -> Result<serde_json::Value, NetError> {
    let mut all = vec!["-json"];
    all.extend(args);
    let text = run("ip", &all, "").await?;
    let text = if text.trim().is_empty() { "[]" } else { &text };
    serde_json::from_str(text)
        .map_err(|e| NetError::InvalidOutput { tool: "ip", message: e.to_string() })
}

/// The routes of both IP families that match these `ip route show` arguments.
pub async fn ip_routes(words: &[&str]) -> Result<Vec<serde_json::Value>, NetError> {
    // `ip` shows all families only for `table all`, and names every table except the main one.
    let mut all = ip_json(&[&["route", "show", "table", "all"], words].concat()).await?;
    let all = all.as_array_mut().map(std::mem::take).unwrap_or_default();
    Ok(all.into_iter().filter(|route| route["table"].is_null()).collect())
}

/// The `ip` command that adds a single address to an interface.
pub fn add_address(ip: IpAddr, device: &str) -> String {
    format!("addr replace {} dev {device}{}\n", ipnet::IpNet::from(ip), Family::of(ip).nodad())
}

/// Writes a sysctl, for example `net/ipv4/ip_forward`.
pub fn sysctl(name: &str, value: &str) -> Result<(), NetError> {
    let path = format!("/proc/sys/{name}");
    std::fs::write(&path, value).map_err(|source| NetError::File { path, source })
}

/// The remedy if [`is_nft_too_old`].
pub const NFT_REMEDY: &str = "install nft 1.0.6 or later";

/// Whether nft's output shows that the program itself, and not the kernel, rejects a rule.
pub fn is_nft_too_old(output: &str) -> bool {
    ["datatype mismatch", "syntax error"].iter().any(|error| output.contains(error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_names_are_matched_exactly() {
        let tables =
            table_names("table ip rkube-services\ntable ip filter\ntable ip rkube_up_0a1b\n");
        let has = |table: &str| tables.iter().any(|there| there == table);
        assert!(has("ip rkube-services"));
        assert!(!has("ip rkube"));
    }
}
