//! Allows traffic in firewalld through its `trusted` zone.
//!
//! Runtime changes last until firewalld reloads. A reload changes its table, which triggers reapplying them. The
//! administrator's permanent configuration is left alone.

use super::Allow;
use crate::command::{NetError, run, tables};

/// The table's family and name.
pub const TABLE: &str = "inet firewalld";
const COMMAND: &str = "firewall-cmd";
const ZONE: &str = "--zone=trusted";

impl Allow {
    /// The zone member for this traffic. firewalld already allows traffic that a Service has translated.
    fn member(&self) -> Option<(&'static str, String)> {
        match self {
            Allow::By(device, _) => Some(("interface", device.clone())),
            Allow::Through(net) => Some(("source", net.to_string())),
            Allow::Clients(_) => Some(("interface", crate::devices::CLIENTS.into())),
            Allow::To(_) | Allow::ByService(_) => None,
        }
    }
}

async fn is_running() -> Result<bool, NetError> {
    Ok(tables().await?.iter().any(|table| table == TABLE))
}

/// Adds these to the zone.
pub async fn allow(wanted: &[Allow]) -> Result<(), NetError> {
    if !is_running().await? {
        return Ok(());
    }
    for (kind, member) in wanted.iter().filter_map(Allow::member) {
        run(COMMAND, &["-q", ZONE, &format!("--add-{kind}={member}")], "").await?;
    }
    Ok(())
}

/// Removes these from the zone, unless they are in the permanent configuration.
pub async fn revoke(given: &[Allow]) -> Result<bool, NetError> {
    let mut changed = false;
    if !is_running().await? {
        return Ok(changed);
    }
    for (kind, member) in given.iter().filter_map(Allow::member) {
        let query = format!("--query-{kind}={member}");
        let holds =
            async |when: &[&str]| run(COMMAND, &[when, &[ZONE, &query]].concat(), "").await.is_ok();
        if holds(&[]).await && !holds(&["--permanent"]).await {
            run(COMMAND, &["-q", ZONE, &format!("--remove-{kind}={member}")], "").await?;
            changed = true;
        }
    }
    Ok(changed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::firewall;
    use rkube_api::family::Family;

    /// A running firewalld, killed on drop.
    struct Daemon(std::process::Child);

    impl Drop for Daemon {
        fn drop(&mut self) {
            let _ = self.0.kill();
            let _ = self.0.wait();
        }
    }

    #[tokio::test]
    #[ignore = "needs a dedicated machine with firewalld: make vm"]
    async fn pods_are_trusted_until_revoked() {
        run("mkdir", &["-p", "/run/dbus"], "").await.unwrap();
        run("dbus-daemon", &["--system", "--fork", "--nopidfile"], "").await.unwrap();
        let daemon = std::process::Command::new("firewalld").args(["--nofork", "--nopid"]).spawn();
        let _daemon = Daemon(daemon.unwrap());
        while run(COMMAND, &["--state"], "").await.is_err() {
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        }
        let pass = [Allow::Through("10.42.0.0/16".parse().unwrap()), Allow::ByService(Family::V4)];
        let is_trusted =
            async || run(COMMAND, &[ZONE, "--query-source=10.42.0.0/16"], "").await.is_ok();
        firewall::allow("rkube", &pass).await.unwrap();
        firewall::allow("rkube", &pass).await.unwrap();
        assert!(is_trusted().await);
        assert!(firewall::revoke("rkube", &pass).await.unwrap());
        assert!(!is_trusted().await);
        let always = ["--permanent", ZONE, "--add-source=10.42.0.0/16"];
        run(COMMAND, &always, "").await.unwrap();
        run(COMMAND, &["--reload"], "").await.unwrap();
        assert!(!firewall::revoke("rkube", &pass).await.unwrap());
        assert!(is_trusted().await, "the permanent configuration is kept");
    }
}
