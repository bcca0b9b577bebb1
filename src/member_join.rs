//! `rkube server --join`: adds this server as a member of a running control plane.
//!
//! Like a node, the server verifies the cluster's CA against the hash in the token, then requests
//! membership. The response, which includes the cluster's keys, is persisted as one file before
//! anything else happens, and every later start resumes from that file.

use crate::cli::PeerArgs;
use anyhow::{Context, Result, bail, ensure};
use rkube_apiserver::membership::requests::{self, MemberRequest, MemberResponse};
use rkube_apiserver::membership::store_setup::{check_key, member_in};
use rkube_apiserver::pki::member_file::MemberFile;
use rkube_apiserver::pki::shared_keys::SharedKeys;
use rkube_apiserver::{ApiServer, ApiServerConfig, HexId, pki};
use rkube_client::token::{self, Token};
use std::net::SocketAddr;
use tokio::net::TcpListener;

/// Joins the control plane at `--join`, unless the data directory already contains a member.
pub async fn ensure_member(args: &PeerArgs, config: &ApiServerConfig) -> Result<()> {
    let token = args.token.as_deref().map(str::parse::<Token>).transpose()?;
    let member = member_in(config)?;
    let Some(server) = &args.join else {
        ensure!(args.token.is_none(), "--token requires --join URL");
        return Ok(());
    };
    // After a CA rotation, the token that the member joined with identifies the previous CA.
    if member.is_none() || SharedKeys::rotated(&config.pki_dir())?.is_none() {
        check_ca(config, token.as_ref())?;
    }
    if let Some(member) = member {
        tracing::info!(
            dir = %config.data_dir.display(), member = %HexId(member.member_id),
            "--join is skipped because the data directory already contains a member"
        );
        return Ok(());
    }
    let Some(token) = token else {
        bail!(
            "--join requires --token; create one with `rkube token create --role any` on a member"
        );
    };
    check_start(config).await?;
    let response = request_membership(server, &token, config).await?;
    ensure!(
        pki::certificate_hash(&response.keys.ca_certificate)? == token.ca_hash,
        "cannot join {server}: it returned a CA that does not match the hash in the token"
    );
    let names: Vec<String> = response.members.iter().map(|m| m.name.clone()).collect();
    let file = MemberFile::joined(response.identity(), response.keys, response.members);
    file.save(&config.store_dir())?;
    tracing::info!(
        cluster = %file.cluster_id, member = %file.member_id, members = names.join(", "),
        "joined the control plane; this member becomes a voter once it has caught up"
    );
    if let Some(warning) = requests::two_voters_warning(names.len()) {
        tracing::warn!("{warning}");
    }
    Ok(())
}

/// Detects startup failures before the member is added. A member that cannot start would remain in
/// the member list and be counted there.
async fn check_start(config: &ApiServerConfig) -> Result<()> {
    ApiServer::check_access(config)?;
    if let Some(file) = &config.encryption_key {
        check_key(file)?;
    }
    for (port, flag) in [(config.secure_port, "--secure-port"), (config.peer_port, "--peer-port")] {
        let address = SocketAddr::new(config.bind_address, port);
        let free = TcpListener::bind(address).await;
        free.with_context(|| {
            format!("failed to listen on {address} ({flag}); this server has not joined")
        })?;
    }
    Ok(())
}

/// Rejects a data directory that contains the keys of a different cluster than the token's.
fn check_ca(config: &ApiServerConfig, token: Option<&Token>) -> Result<()> {
    let (Some(ca), Some(token)) = (pki::ca_in(config)?, token) else { return Ok(()) };
    let hash = pki::certificate_hash(&ca)
        .with_context(|| format!("failed to read the CA in {}", config.pki_dir().display()))?;
    ensure!(
        hash == token.ca_hash,
        "cannot join: {} contains the keys of another cluster (CA {hash}, but the token is for CA \
         {}); use a different --data-dir or remove the directory",
        config.data_dir.display(),
        token.ca_hash
    );
    Ok(())
}

async fn request_membership(
    server: &str,
    token: &Token,
    config: &ApiServerConfig,
) -> Result<MemberResponse> {
    ensure!(
        !config.advertise_address.is_loopback() || server_is_local(server),
        "cannot join: other members cannot reach the loopback address {}; set --advertise-address",
        config.advertise_address
    );
    let ca = token::fetch_ca(server, token).await?;
    let request = MemberRequest::of(config);
    token::post(server, token, ca, requests::PATH, &request).await.map_err(|error| {
        let operation =
            format!("failed to join the control plane of {server} as {}", config.member_name);
        token::join_error(error, operation, "rkube token create --role any")
    })
}

/// Members may use a loopback address if they all run on one machine.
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

    async fn join_error(args: PeerArgs, config: &ApiServerConfig) -> String {
        format!("{:#}", ensure_member(&args, config).await.expect_err("an error"))
    }

    #[tokio::test]
    async fn invalid_flags_are_rejected_before_joining() {
        let dir = tempfile::tempdir().unwrap();
        let mut config = ApiServerConfig::new(dir.path());
        config.secure_port = 0;
        config.peer_port = 0;
        ensure_member(&args(None, None), &config).await.unwrap();
        let url = Some("https://127.0.0.1:1");
        let cases = [
            (args(None, Some(&token("0"))), "--token requires --join"),
            (args(url, None), "--join requires --token"),
            (args(url, Some("rubbish")), "a token has the form"),
            (args(Some("http://127.0.0.1:1"), Some(&token("0"))), "https://HOST:6443"),
            (
                args(url, Some(&token("0"))),
                "failed to fetch the certificate authority from https://127.0.0.1:1",
            ),
            (args(Some("https://192.0.2.1:1"), Some(&token("0"))), "set --advertise-address"),
        ];
        for (args, expected) in cases {
            let error = join_error(args, &config).await;
            assert!(error.contains(expected), "{error}");
        }
        // These errors are detected before any request is sent.
        let taken = std::net::TcpListener::bind((config.bind_address, 0)).unwrap();
        let busy = taken.local_addr().unwrap().port();
        let config = ApiServerConfig { peer_port: busy, ..config };
        let error = join_error(args(url, Some(&token("0"))), &config).await;
        assert!(error.contains("--peer-port") && error.contains("has not joined"), "{error}");
        let key = Some(dir.path().join("no-key"));
        let config = ApiServerConfig { encryption_key: key, ..config };
        let error = join_error(args(url, Some(&token("0"))), &config).await;
        assert!(error.contains("the file is missing"), "{error}");
        let mut config = config;
        config.users.authentication_file = Some(dir.path().join("no-users"));
        let error = join_error(args(url, Some(&token("0"))), &config).await;
        assert!(error.contains("no-users"), "{error}");
    }

    #[tokio::test]
    async fn removed_member_cannot_rejoin() {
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
        let error = join_error(args(Some("https://127.0.0.1:1"), None), &config).await;
        assert!(error.contains("0000000000000002") && error.contains("was removed"), "{error}");
    }

    #[tokio::test]
    async fn data_directory_of_another_cluster_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let config = ApiServerConfig::new(dir.path());
        let pki = pki::Pki::open(&config, std::time::SystemTime::now()).unwrap();
        let url = Some("https://127.0.0.1:1");
        let error = join_error(args(url, Some(&token("0"))), &config).await;
        assert!(error.contains("keys of another cluster"), "{error}");
        // The CA matches, and the member crashed between the join response and its first start.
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
        let other = join_error(args(url, Some(&token("0"))), &config).await;
        assert!(other.contains("keys of another cluster"), "{other}");
    }
}
