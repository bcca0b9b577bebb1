//! DNAT for connections to an address, which lasts only as long as this process.

use crate::command::{NetError, tables};
use crate::family::FamilyKeywords;
use rkube_api::family::Family;
use std::net::SocketAddr;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::process::{Child, Command};

/// How many times, and at what interval, to check whether the table exists.
const MAX_POLLS: u32 = 100;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The redirect is removed on drop and when this process exits for any reason: the table is owned by an `nft` process
/// that exits when its stdin closes.
pub struct Redirect(
    #[expect(dead_code, reason = "held so that the process is killed on drop")] Child,
);

impl Redirect {
    /// Redirects connections for `from` to `to`, both from other machines and from this one.
    ///
    /// # Errors
    ///
    /// Fails if `nft` is missing or rejects the table, as on kernels before 5.12.
    pub async fn start(from: SocketAddr, to: SocketAddr) -> Result<Self, NetError> {
        let table = Family::of(from.ip()).table(&format!("rkube-port-{}", from.port()));
        let start = |source| NetError::Start { tool: "nft", source };
        let mut child = Command::new("nft")
            .arg("--interactive")
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .map_err(start)?;
        let script = script(&table, from, to);
        if let Some(input) = &mut child.stdin {
            input.write_all(script.as_bytes()).await.map_err(start)?;
        }
        for _ in 0..MAX_POLLS {
            if tables().await?.contains(&table) {
                return Ok(Redirect(child));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let message = "cannot create a table with the owner flag (requires Linux 5.12)".into();
        Err(NetError::Failed { tool: "nft", message, script })
    }
}

/// Builds the nft script as a single line, so that it is applied as one transaction.
fn script(table: &str, from: SocketAddr, to: SocketAddr) -> String {
    let ip = from.ip();
    let port = from.port();
    let family = Family::of(ip).word();
    let chain = |name: &str, hook: &str| {
        format!(
            "add chain {table} {name} {{ type nat hook {hook} priority -105; }}; \
             add rule {table} {name} {family} daddr {ip} tcp dport {port} dnat to {to}"
        )
    };
    let others = chain("others", "prerouting");
    let own = chain("own", "output");
    format!("add table {table} {{ flags owner; }}; {others}; {own}\n")
}
