//! The address and the TLS settings with which a member connects to the others.

use anyhow::Result;
use rkube_apiserver::membership::requests::MemberRequest;
use rkube_apiserver::membership::store_setup::Identity;
use rkube_apiserver::pki::member_file::FormerIdentity;
use rkube_apiserver::{ApiServerConfig, pki};
use rkube_peer::{PeerConfig, PeerTls, peer_name};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::time::SystemTime;

/// Loads the certificates that a member presents and the CAs that it trusts.
pub fn load(config: &ApiServerConfig, identity: Identity) -> Result<PeerConfig> {
    let pair = pki::peer(config, &peer_name(identity), SystemTime::now())?;
    let cas = CertificateDer::pem_slice_iter(pair.bundle.as_bytes())
        .collect::<Result<Vec<_>, _>>()
        .map_err(|e| anyhow::anyhow!("failed to parse the cluster CA: {e:?}"))?;
    let mut tls = PeerTls::with_resolver(&cas, pair.own)?;
    let former = FormerIdentity::load(&config.store_dir())?;
    for was in &former {
        let name = peer_name(was.identity());
        let file = format!("peer-{}", was.cluster_id);
        let pair = pki::peer_in(config, &file, &name, SystemTime::now())?;
        tls = tls.with_alias(name, pair.own);
    }
    let address = MemberRequest::of(config).peer_address;
    let former_clusters = former.iter().map(|former| former.cluster_id.0).collect();
    let usual = PeerConfig::new(tls, rkube_process::version::of_member());
    Ok(PeerConfig { address, former_clusters, ..usual })
}
