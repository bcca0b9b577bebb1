//! How a server becomes a member of a control plane that runs: `rkube server --join`.
//!
//! It believes the server by the token's hash, as a node does, and asks to be added. What it is
//! answered, the cluster's keys among it, is written as one file before anything else happens; a
//! member whose file is there goes on from it, however often it is started.

use crate::cli::PeerArgs;
use anyhow::{Context, Result, bail, ensure};
use rkube_apiserver::membership::requests::{self, MemberAnswer, MemberRequest};
use rkube_apiserver::membership::store_setup::{check_key, member_in};
use rkube_apiserver::pki::member_file::MemberFile;
use rkube_apiserver::pki::shared_keys::SharedKeys;
use rkube_apiserver::{ApiServer, ApiServerConfig, HexId, pki};
use rkube_node::token::{self, Token};
use std::net::SocketAddr;
use tokio::net::TcpListener;

/// Joins the control plane that `--join` names, unless the data directory holds a member already.
pub async fn ensure_member(args: &PeerArgs, config: &ApiServerConfig) -> Result<()> {
    let token = args.token.as_deref().map(str::parse::<Token>).transpose()?;
    let member = member_in(config)?;
    let Some(server) = &args.join else {
        ensure!(args.token.is_none(), "--token goes with --join URL");
        return Ok(());
    };
    // The token that it joined with may name a CA that was replaced since.
    if member.is_none() || SharedKeys::rotated(&config.pki_dir())?.is_none() {
        check_ca(config, token.as_ref())?;
    }
    if let Some(member) = member {
        tracing::info!(
            dir = %config.data_dir.display(), member = %HexId(member.member_id),
            "the data directory holds a member already: --join is skipped"
        );
        return Ok(());
    }
    let Some(token) = token else {
        bail!("--join needs --token (`rkube token create` on a member makes one)");
    };
    check_start(config).await?;
    let answer = ask(server, &token, config).await?;
    ensure!(
        pki::certificate_hash(&answer.keys.ca_certificate)? == token.ca_hash,
        "{server} answered with the CA of another cluster than the token's"
    );
    let names: Vec<String> = answer.members.iter().map(|m| m.name.clone()).collect();
    let file = MemberFile::joined(answer.identity(), answer.keys, answer.members);
    file.save(&config.store_dir())?;
    tracing::info!(
        cluster = %file.cluster_id, member = %file.member_id, members = names.join(", "),
        "joined the control plane; this member votes once it has caught up"
    );
    if let Some(warning) = requests::warning_of_two(names.len()) {
        tracing::warn!("{warning}");
    }
    Ok(())
}

/// What would keep the member from starting is found before it is added: it would stay on the others'
/// list, and count.
async fn check_start(config: &ApiServerConfig) -> Result<()> {
    ApiServer::check_access(config)?;
    if let Some(file) = &config.encryption_key {
        check_key(file)?;
    }
    for (port, flag) in [(config.secure_port, "--secure-port"), (config.peer_port, "--peer-port")] {
        let address = SocketAddr::new(config.bind_address, port);
        let free = TcpListener::bind(address).await;
        free.with_context(|| format!("listening on {address} ({flag}); nothing was joined"))?;
    }
    Ok(())
}

/// A directory with the keys of one cluster is no place for a member of another.
fn check_ca(config: &ApiServerConfig, token: Option<&Token>) -> Result<()> {
    let (Some(ca), Some(token)) = (pki::ca_in(config)?, token) else { return Ok(()) };
    let hash = pki::certificate_hash(&ca)
        .with_context(|| format!("reading the CA in {}", config.pki_dir().display()))?;
    ensure!(
        hash == token.ca_hash,
        "{} holds the keys of another cluster (CA {hash}) than the token names ({}): give another \
         --data-dir, or remove it",
        config.data_dir.display(),
        token.ca_hash
    );
    Ok(())
}

async fn ask(server: &str, token: &Token, config: &ApiServerConfig) -> Result<MemberAnswer> {
    ensure!(
        !config.advertise_address.is_loopback() || server_is_local(server),
        "the other members can't reach {}: give --advertise-address",
        config.advertise_address
    );
    let ca = token::fetch_ca(server, token).await?;
    let request = MemberRequest::of(config);
    token::post(server, token, ca, requests::PATH, &request).await.map_err(|error| {
        let doing = format!("joining the control plane of {server} as {}", config.member_name);
        match error.downcast_ref::<kube::Error>() {
            Some(kube::Error::Api(status)) if status.code == 404 => {
                anyhow::anyhow!("{doing}: the server there is too old to have several members")
            }
            _ => token::refused(error, doing, "rkube token create"),
        }
    })
}

/// All members of a cluster on one machine may use its loopback address.
fn server_is_local(server: &str) -> bool {
    let uri: Option<http::Uri> = server.parse().ok();
    let host = uri.as_ref().and_then(http::Uri::host).unwrap_or_default();
    let address = host.trim_matches(['[', ']']).parse::<std::net::IpAddr>();
    host == "localhost" || address.is_ok_and(|a| a.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_apiserver::pki::member_file::State;

    fn args(join: Option<&str>, token: Option<&str>) -> PeerArgs {
        PeerArgs {
            election_timeout: None,
            join: join.map(Into::into),
            token: token.map(Into::into),
            peer_port: 2380,
            encryption_key_file: None,
        }
    }

    fn token(hash_digit: &str) -> String {
        format!("abcdef.0123:sha256:{}", hash_digit.repeat(64))
    }

    async fn refused(args: PeerArgs, config: &ApiServerConfig) -> String {
        format!("{:#}", ensure_member(&args, config).await.expect_err("a refusal"))
    }

    #[tokio::test]
    async fn flags_that_do_not_fit_are_told() {
        let dir = tempfile::tempdir().unwrap();
        let mut config = ApiServerConfig::new(dir.path());
        (config.secure_port, config.peer_port) = (0, 0);
        ensure_member(&args(None, None), &config).await.unwrap();
        let url = Some("https://127.0.0.1:1");
        let cases = [
            (args(None, Some(&token("0"))), "--token goes with --join"),
            (args(url, None), "--join needs --token"),
            (args(url, Some("rubbish")), "a token has the form"),
            (args(Some("http://127.0.0.1:1"), Some(&token("0"))), "https://HOST:6443"),
            (args(url, Some(&token("0"))), "asking https://127.0.0.1:1 for its certificate"),
            (args(Some("https://192.0.2.1:1"), Some(&token("0"))), "give --advertise-address"),
        ];
        for (args, why) in cases {
            let said = refused(args, &config).await;
            assert!(said.contains(why), "{said}");
        }
        // Found before anybody is asked.
        let taken = std::net::TcpListener::bind((config.bind_address, 0)).unwrap();
        let busy = taken.local_addr().unwrap().port();
        let config = ApiServerConfig { peer_port: busy, ..config };
        let said = refused(args(url, Some(&token("0"))), &config).await;
        assert!(said.contains("--peer-port") && said.contains("nothing was joined"), "{said}");
        let key = Some(dir.path().join("no-key"));
        let config = ApiServerConfig { encryption_key: key, ..config };
        let said = refused(args(url, Some(&token("0"))), &config).await;
        assert!(said.contains("the file is missing"), "{said}");
        let mut config = config;
        config.users.authentication_file = Some(dir.path().join("no-users"));
        let said = refused(args(url, Some(&token("0"))), &config).await;
        assert!(said.contains("no-users"), "{said}");
    }

    #[tokio::test]
    async fn a_removed_member_does_not_join_again() {
        let dir = tempfile::tempdir().unwrap();
        let config = ApiServerConfig::new(dir.path());
        let file = MemberFile {
            cluster_id: HexId(1),
            member_id: HexId(2),
            state: State::Removed,
            keys: None,
            members: Vec::new(),
        };
        file.save(&config.store_dir()).unwrap();
        let said = refused(args(Some("https://127.0.0.1:1"), None), &config).await;
        assert!(said.contains("0000000000000002") && said.contains("was removed"), "{said}");
    }

    #[tokio::test]
    async fn a_directory_of_another_cluster_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let config = ApiServerConfig::new(dir.path());
        let pki = pki::Pki::open(&config, std::time::SystemTime::now()).unwrap();
        let url = Some("https://127.0.0.1:1");
        let said = refused(args(url, Some(&token("0"))), &config).await;
        assert!(said.contains("keys of another cluster"), "{said}");
        // The same CA, and a member that crashed between its answer and its start.
        let hash = pki.ca_hash().unwrap();
        let own = format!("abcdef.0123:sha256:{hash}");
        let file = MemberFile {
            cluster_id: HexId(1),
            member_id: HexId(2),
            state: State::Joined,
            keys: Some(pki.shared_keys()),
            members: Vec::new(),
        };
        file.save(&config.store_dir()).unwrap();
        ensure_member(&args(url, Some(&own)), &config).await.unwrap();
        ensure_member(&args(url, None), &config).await.unwrap();
        let other = refused(args(url, Some(&token("0"))), &config).await;
        assert!(other.contains("keys of another cluster"), "{other}");
    }
}
