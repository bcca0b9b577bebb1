//! The cluster's keys and certificates.
//!
//! One CA signs everything: the serving certificate, the admin's, the client certificate for kubelets, and those of
//! joining nodes. It is created at the first start. Certificates are renewed shortly before they expire ([`Renewing`]),
//! and at startup if they no longer match the configuration.
//!
//! All members share the CA and the service account signing key. The founding member generates them; a joining member
//! receives them ([`crate::pki::member_file`]) and never generates its own. Each member issues its own certificates.
//!
//! All files are replaced atomically.

pub mod certificate_names;
pub(crate) mod key_files;
pub mod member_file;
pub mod private_key;
pub mod renewing;
pub mod shared_keys;
pub(crate) mod tls;

use crate::config::ApiServerConfig;
use certificate_names::names_of;
use key_files::{create_dir, crypto};
use member_file::MemberFile;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, SanType, SerialNumber,
};
use renewing::Renewing;
use rkube_api::authority::ca_hash;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use shared_keys::SharedKeys;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use x509_parser::prelude::{FromDer, X509Certificate};

pub use crate::pki::key_files::{Pair, PkiError, read_file, write_file};

const DAY: Duration = Duration::from_secs(24 * 3600);
const CA_LIFETIME: Duration = Duration::from_secs(10 * 365 * 24 * 3600);
const LEAF_LIFETIME: Duration = Duration::from_secs(365 * 24 * 3600);

/// The keys and certificates of a cluster.
pub struct Pki {
    shared: SharedKeys,
    issuer: Issuer<'static, KeyPair>,
    /// The serving certificate.
    pub server: Arc<Renewing>,
    /// The admin's client certificate.
    pub admin: Arc<Renewing>,
    /// The client certificate for kubelets.
    pub kubelet_client: Arc<Renewing>,
}

/// The subject and usages of a certificate.
struct Subject<'a> {
    common_name: &'a str,
    organization: Option<&'a str>,
    sans: Vec<String>,
    server: bool,
    client: bool,
}

impl<'a> Subject<'a> {
    fn client(common_name: &'a str, organization: Option<&'a str>) -> Self {
        Subject { common_name, organization, sans: Vec::new(), server: false, client: true }
    }
}

impl Pki {
    /// Loads the PKI, creates or renews what is missing or due, and writes the admin kubeconfig. A joined member first
    /// installs the shared keys that it received.
    ///
    /// # Errors
    ///
    /// If a file is unreadable, unwritable or invalid. A corrupt CA is never replaced, and a joined member never
    /// replaces a missing one.
    pub fn open(config: &ApiServerConfig, now: SystemTime) -> Result<Self, PkiError> {
        let dir = config.pki_dir();
        create_dir(&dir)?;
        if let Some(member) = MemberFile::load(&config.store_dir())? {
            install_shared_keys(&dir, &config.store_dir(), member)?;
        }
        // A crash may have interrupted the writing of the copies.
        if let Some(rotated) = SharedKeys::rotated(&dir)? {
            rotated.save(&dir)?;
        }
        let ca = load_or_make(&dir, "ca", |_| true, || make_ca("rkube-ca", now))?;
        let issuer = issuer(&ca)?;
        ensure_key(&dir.join("sa.key"))?;
        let shared = SharedKeys::load(&dir)?;
        let subject = Subject {
            common_name: "kube-apiserver",
            organization: None,
            sans: server_sans(config),
            server: true,
            client: false,
        };
        let server = leaf(&dir, "server", &shared, subject, now)?;
        let client = |name, user| {
            leaf(&dir, name, &shared, Subject::client(user, Some(crate::identity::MASTERS)), now)
        };
        let admin = client("admin", "kubernetes-admin")?;
        let kubelet_client = client("apiserver-kubelet-client", "kube-apiserver-kubelet-client")?;
        let pki = Pki { shared, issuer, server, admin, kubelet_client };
        pki.write_admin_kubeconfig(config, &[])?;
        Ok(pki)
    }

    /// Writes the admin kubeconfig. Its server is the API's virtual IP or else this server, with `others` as fallbacks.
    pub fn write_admin_kubeconfig(
        &self,
        config: &ApiServerConfig,
        others: &[String],
    ) -> Result<(), PkiError> {
        let url = |address| format!("https://{}", authority(address, config.secure_port));
        let local_url = url(reachable(config));
        let admin = self.admin.pair();
        let text = match config.api_address {
            Some(shared) => self.kubeconfig(&url(shared), &[&[local_url], others].concat(), &admin),
            None => self.kubeconfig(&local_url, others, &admin),
        };
        write_file(&config.data_dir.join("admin.kubeconfig"), text.as_bytes(), true)
    }

    /// The keys that a joining member receives.
    pub fn shared_keys(&self) -> SharedKeys {
        self.shared.clone()
    }

    /// Returns the CA bundle; see [`SharedKeys::bundle`].
    pub fn bundle(&self) -> String {
        self.shared.bundle()
    }

    /// The CA, with its key.
    pub fn ca_pair(&self) -> Pair {
        self.shared.ca()
    }

    /// The CA's key.
    pub(crate) fn ca_key(&self) -> &KeyPair {
        self.issuer.key()
    }

    /// The PEM-encoded CA certificate.
    pub fn ca_pem(&self) -> &str {
        &self.shared.ca_certificate
    }

    /// The hexadecimal SHA-256 of the CA certificate's DER, which a join token pins.
    pub fn ca_hash(&self) -> Result<String, PkiError> {
        certificate_hash(&self.shared.ca_certificate)
    }

    /// Builds a kubeconfig for a client certificate. `others` are the cluster's other servers, listed in an extension
    /// that rkubectl reads.
    pub fn kubeconfig(&self, server: &str, others: &[String], client: &Pair) -> String {
        use base64::Engine;
        let members = match others {
            [] => String::new(),
            _ => format!(
                "\n    extensions:\n    - name: rkube.dev/members\n      extension: {}",
                serde_json::json!({"servers": others}),
            ),
        };
        let b64 = |text: &str| base64::engine::general_purpose::STANDARD.encode(text);
        format!(
            "apiVersion: v1\nkind: Config\nclusters:\n- name: rkube\n  cluster:\n    server: {server}\n    certificate-authority-data: {}{members}\nusers:\n- name: kubernetes-admin\n  user:\n    client-certificate-data: {}\n    client-key-data: {}\ncontexts:\n- name: rkube\n  context:\n    cluster: rkube\n    user: kubernetes-admin\ncurrent-context: rkube\n",
            b64(&self.shared.bundle()),
            b64(&client.certificate),
            b64(&client.key),
        )
    }

    /// Issues a client certificate for any identity, for tests and operator tools.
    pub fn issue_client(
        &self,
        user: &str,
        group: Option<&str>,
        not_before: SystemTime,
    ) -> Result<Pair, PkiError> {
        issue(&self.issuer, &Subject::client(user, group), not_before)
    }

    /// Signs a joining node's key as `system:node:<name>` in `system:nodes`, for client and server use, with its name
    /// and addresses. Only the request's key is used; its names, extensions and usages are ignored.
    ///
    /// # Errors
    ///
    /// If the request or its signature is invalid.
    pub fn sign_node(
        &self,
        csr_pem: &str,
        node: &str,
        addresses: &[IpAddr],
        now: SystemTime,
    ) -> Result<String, PkiError> {
        let what = format!("failed to sign the certificate of node {node:?}");
        let mut request =
            CertificateSigningRequestParams::from_pem(csr_pem).map_err(crypto(what.clone()))?;
        let mut sans = vec![node.to_owned()];
        sans.extend(addresses.iter().map(ToString::to_string));
        let common_name = format!("system:node:{node}");
        request.params = leaf_params(
            &Subject {
                common_name: &common_name,
                organization: Some(crate::identity::NODES),
                sans,
                server: true,
                client: true,
            },
            now,
        )?;
        Ok(request.signed_by(&self.issuer).map_err(crypto(what))?.pem())
    }
}

/// A member's certificate for peer connections, and the CAs that it trusts for them.
pub struct PeerPair {
    /// The PEM-encoded CA bundle.
    pub bundle: String,
    /// The member's certificate, valid for client and server use.
    pub own: Arc<Renewing>,
}

/// Loads, creates or renews a member's peer certificate. `name` identifies the member and its cluster. Only the shared
/// keys must exist, so offline commands can call this too.
///
/// # Errors
///
/// If there is no CA or the files cannot be read or written.
pub fn peer(config: &ApiServerConfig, name: &str, now: SystemTime) -> Result<PeerPair, PkiError> {
    peer_in(config, "peer", name, now)
}

/// Like [`peer`], but stored under the file name `file`. Used for a member's identity from before a recovery.
pub fn peer_in(
    config: &ApiServerConfig,
    file: &str,
    name: &str,
    now: SystemTime,
) -> Result<PeerPair, PkiError> {
    let dir = config.pki_dir();
    let shared = SharedKeys::load(&dir)?;
    let subject = Subject {
        common_name: "rkube-member",
        organization: None,
        sans: vec![name.to_owned()],
        server: true,
        client: true,
    };
    let own = leaf(&dir, file, &shared, subject, now)?;
    Ok(PeerPair { bundle: shared.bundle(), own })
}

/// The hexadecimal SHA-256 of a certificate's DER.
pub fn certificate_hash(pem: &str) -> Result<String, PkiError> {
    let der = CertificateDer::from_pem_slice(pem.as_bytes()).map_err(|e| PkiError::Crypto {
        what: "failed to decode a certificate".into(),
        why: e.to_string(),
    })?;
    Ok(ca_hash(&der))
}

/// The PEM of the CA certificate in a data directory, if there is one.
pub fn ca_in(config: &ApiServerConfig) -> Result<Option<String>, PkiError> {
    read_file(&config.pki_dir().join("ca.crt"))
}

/// Moves the keys that a joined member received from `member.json` to the PKI directory.
fn install_shared_keys(dir: &Path, store_dir: &Path, member: MemberFile) -> Result<(), PkiError> {
    let bad = |why: String| {
        Err(PkiError::Crypto { what: "failed to install the cluster CA".into(), why })
    };
    let Some(keys) = &member.keys else {
        for name in ["ca.crt", "ca.key", "sa.key"] {
            if read_file(&dir.join(name))?.is_none() {
                return bad(format!(
                    "{} is missing; restore it, or wipe the data directory and join again",
                    dir.join(name).display()
                ));
            }
        }
        return Ok(());
    };
    let certificate = dir.join("ca.crt");
    if read_file(&certificate)?.is_some_and(|existing| existing != keys.ca_certificate) {
        return bad(format!("{} belongs to another cluster", certificate.display()));
    }
    keys.save(dir)?;
    MemberFile { keys: None, ..member }.save(store_dir)
}

/// Returns the address at which clients on this machine reach the server.
fn reachable(config: &ApiServerConfig) -> IpAddr {
    if config.bind_address.is_unspecified() {
        IpAddr::from([127, 0, 0, 1])
    } else {
        config.bind_address
    }
}

/// Formats `host:port`, with brackets around an IPv6 address.
pub fn authority(address: IpAddr, port: u16) -> String {
    std::net::SocketAddr::new(address, port).to_string()
}

/// Returns the SANs of the serving certificate.
pub(crate) fn server_sans(config: &ApiServerConfig) -> Vec<String> {
    let mut sans: Vec<String> = [
        "localhost",
        "127.0.0.1",
        "::1",
        "kubernetes",
        "kubernetes.default",
        "kubernetes.default.svc",
    ]
    .map(str::to_owned)
    .into();
    sans.push(format!("kubernetes.default.svc.{}", config.cluster_domain));
    sans.push(config.advertise_address.to_string());
    if !config.bind_address.is_unspecified() {
        sans.push(config.bind_address.to_string());
    }
    sans.push(config.service_address().to_string());
    sans.extend(hostname());
    sans.extend(config.api_address.map(|address| address.to_string()));
    sans.extend(config.extra_sans.iter().cloned());
    sans.sort();
    sans.dedup();
    sans
}

fn hostname() -> Option<String> {
    let text = std::fs::read_to_string("/proc/sys/kernel/hostname").ok()?;
    let name = text.trim().to_owned();
    (!name.is_empty() && name.is_ascii()).then_some(name)
}

/// Generates a CA with this common name.
pub fn make_ca(name: &str, now: SystemTime) -> Result<Pair, PkiError> {
    let what = "failed to create a CA";
    let key = private_key::generate().map_err(crypto(what))?;
    let certificate = ca_params(name, now).self_signed(&key).map_err(crypto(what))?;
    Ok(Pair { certificate: certificate.pem(), key: key.serialize_pem() })
}

/// Cross-signs a CA of [`make_ca`] with another CA and returns the PEM.
pub(crate) fn cross_sign(ca: &Pair, by: &Pair, now: SystemTime) -> Result<String, PkiError> {
    let what = "failed to cross-sign the new CA with the old one";
    let bad = |why: &str| PkiError::Crypto { what: what.into(), why: why.into() };
    let chains = [ca.der()?.0, by.der()?.0];
    let parsed = chains.each_ref().map(|chain| X509Certificate::from_der(chain.first()?).ok());
    let [Some((_, new)), Some((_, old))] = parsed else {
        return Err(bad("cannot parse one of the CA certificates"));
    };
    if matches!(old.basic_constraints(), Ok(Some(rule)) if rule.value.path_len_constraint == Some(0))
    {
        return Err(bad("the old CA's path length constraint forbids intermediate CAs"));
    }
    let name = new.subject().iter_common_name().find_map(|name| name.as_str().ok());
    let mut params = ca_params(name.ok_or_else(|| bad("the new CA has no common name"))?, now);
    params.use_authority_key_identifier_extension = true;
    Ok(params.signed_by(issuer(ca)?.key(), &issuer(by)?).map_err(crypto(what))?.pem())
}

fn ca_params(name: &str, now: SystemTime) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![
        KeyUsagePurpose::KeyCertSign,
        KeyUsagePurpose::CrlSign,
        KeyUsagePurpose::DigitalSignature,
    ];
    params.not_before = (now - DAY).into();
    params.not_after = (now + CA_LIFETIME).into();
    params.serial_number = Some(serial());
    params
}

/// Issues a client certificate signed by a CA other than the cluster CA.
pub(crate) fn client_by(ca: &Pair, user: &'static str) -> Result<Arc<Renewing>, PkiError> {
    let issuer = issuer(ca)?;
    let make = move |now| issue(&issuer, &Subject::client(user, None), now);
    Renewing::new(make(SystemTime::now())?, make)
}

fn issuer(ca: &Pair) -> Result<Issuer<'static, KeyPair>, PkiError> {
    let what = "failed to load the cluster CA";
    let key = KeyPair::from_pem(&ca.key).map_err(crypto(what))?;
    Issuer::from_ca_cert_pem(&ca.certificate, key).map_err(crypto(what))
}

fn serial() -> SerialNumber {
    let mut bytes: [u8; 16] = rand::random();
    // RFC 5280 requires a positive, non-zero serial number.
    bytes[0] = (bytes[0] & 0x7f) | 0x01;
    SerialNumber::from(bytes.to_vec())
}

fn leaf_params(subject: &Subject<'_>, now: SystemTime) -> Result<CertificateParams, PkiError> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, subject.common_name);
    if let Some(organization) = subject.organization {
        params.distinguished_name.push(DnType::OrganizationName, organization);
    }
    params.subject_alt_names = subject.sans.iter().map(|s| san(s)).collect::<Result<_, _>>()?;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    if subject.server {
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
    }
    if subject.client {
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ClientAuth);
    }
    params.use_authority_key_identifier_extension = true;
    // Backdate by an hour to allow for clock skew.
    params.not_before = (now - Duration::from_secs(3600)).into();
    params.not_after = (now + LEAF_LIFETIME).into();
    params.serial_number = Some(serial());
    Ok(params)
}

fn san(text: &str) -> Result<SanType, PkiError> {
    match text.parse::<IpAddr>() {
        Ok(address) => Ok(SanType::IpAddress(address)),
        Err(_) => Ok(SanType::DnsName(
            text.try_into().map_err(crypto(format!("invalid DNS name {text:?}")))?,
        )),
    }
}

fn issue(
    issuer: &Issuer<'static, KeyPair>,
    subject: &Subject<'_>,
    now: SystemTime,
) -> Result<Pair, PkiError> {
    let what = format!("failed to issue a certificate for {:?}", subject.common_name);
    let key = private_key::generate().map_err(crypto(what.clone()))?;
    let certificate = leaf_params(subject, now)?.signed_by(&key, issuer).map_err(crypto(what))?;
    Ok(Pair { certificate: certificate.pem(), key: key.serialize_pem() })
}

/// Whether a leaf was issued by this CA, is not due for renewal, and has exactly these SANs.
fn is_current(pair: &Pair, ca: &Pair, sans: &[String], now: SystemTime) -> bool {
    let Ok((chain, _)) = pair.der() else { return false };
    let Ok((ca_chain, _)) = ca.der() else { return false };
    let (Some(leaf), Some(ca)) = (chain.first(), ca_chain.first()) else { return false };
    let is_fresh = renewing::fresh(leaf).is_some_and(|fresh| fresh.contains(&now));
    let Ok((_, leaf)) = X509Certificate::from_der(leaf) else { return false };
    let Ok((_, ca)) = X509Certificate::from_der(ca) else { return false };
    let mut have = names_of(&leaf);
    have.sort();
    leaf.issuer() == ca.subject()
        && leaf.verify_signature(Some(ca.public_key())).is_ok()
        && is_fresh
        && have == sans
        // A crash between writing the two files leaves a mismatched key.
        && KeyPair::from_pem(&pair.key)
            .is_ok_and(|key| key.public_key_raw() == leaf.public_key().subject_public_key.as_ref())
}

/// Loads the certificate with this file name, or issues a new one if it is not current.
fn leaf(
    dir: &Path,
    name: &str,
    shared: &SharedKeys,
    subject: Subject<'static>,
    now: SystemTime,
) -> Result<Arc<Renewing>, PkiError> {
    let ca = &shared.ca();
    let cross = shared.rotation.cross_certificate.clone();
    let issuer = issuer(ca)?;
    let sans = subject.sans.clone();
    let make = move |now| {
        let issued = issue(&issuer, &subject, now)?;
        Ok(Pair { certificate: issued.certificate + &cross, ..issued })
    };
    let first = load_or_make(dir, name, |pair| is_current(pair, ca, &sans, now), || make(now))?;
    Renewing::new(first, make)
}

fn load_or_make(
    dir: &Path,
    name: &str,
    fits: impl Fn(&Pair) -> bool,
    make: impl FnOnce() -> Result<Pair, PkiError>,
) -> Result<Pair, PkiError> {
    let certificate_path = dir.join(format!("{name}.crt"));
    let key_path = dir.join(format!("{name}.key"));
    if let (Some(certificate), Some(key)) = (read_file(&certificate_path)?, read_file(&key_path)?) {
        let pair = Pair { certificate, key };
        if fits(&pair) {
            return Ok(pair);
        }
    }
    let pair = make()?;
    write_file(&key_path, pair.key.as_bytes(), true)?;
    write_file(&certificate_path, pair.certificate.as_bytes(), false)?;
    Ok(pair)
}

fn ensure_key(path: &Path) -> Result<(), PkiError> {
    match read_file(path)? {
        Some(_) => Ok(()),
        None => write_file(path, make_token_key()?.as_bytes(), true),
    }
}

/// Generates a PEM-encoded service account signing key.
pub(crate) fn make_token_key() -> Result<String, PkiError> {
    Ok(private_key::generate()
        .map_err(crypto("failed to generate the service account signing key"))?
        .serialize_pem())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(dir: &Path) -> ApiServerConfig {
        ApiServerConfig::new(dir)
    }

    #[test]
    fn certificates_survive_restarts_and_are_renewed_when_due() {
        let dir = tempfile::tempdir().unwrap();
        let now = SystemTime::now();
        let mut config = config(dir.path());
        let file = |name: &str| dir.path().join("server/pki").join(name);
        let start = |config: &ApiServerConfig, now| {
            Pki::open(config, now).unwrap();
            ["ca.crt", "server.crt", "admin.crt"].map(|name| std::fs::read(file(name)).unwrap())
        };
        let mut last = start(&config, now);
        let mut renewed = |config: &ApiServerConfig, now| {
            let before = std::mem::replace(&mut last, start(config, now));
            [0, 1, 2].map(|i| before[i] != last[i])
        };
        assert_eq!(renewed(&config, now), [false; 3]);
        assert_eq!(renewed(&config, now + 320 * DAY), [false, true, true]);
        assert_eq!(renewed(&config, now), [false, true, true], "the clock was set back");
        config.extra_sans.push("example.org".into());
        assert_eq!(renewed(&config, now), [false, true, false]);
        std::fs::copy(file("server.key"), file("admin.key")).unwrap();
        assert_eq!(renewed(&config, now), [false, false, true]);
    }

    #[test]
    fn certificates_are_renewed_without_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let now = SystemTime::now();
        let pki = Pki::open(&config(dir.path()), now).unwrap();
        let at = |days: u32| pki.admin.pair_at(now + days * DAY);
        assert_eq!(at(0).certificate, at(300).certificate);
        for days in [310, 1000, 0] {
            assert!(
                is_current(&at(days), &pki.ca_pair(), &[], now + days * DAY),
                "after {days} days"
            );
        }
    }

    /// The directories of a founding member and of a member that has just received its keys.
    fn joined() -> (tempfile::TempDir, tempfile::TempDir, SharedKeys) {
        let founder = tempfile::tempdir().unwrap();
        let joiner = tempfile::tempdir().unwrap();
        let keys = Pki::open(&config(founder.path()), SystemTime::now()).unwrap().shared_keys();
        let identity = rkube_store::Identity { cluster_id: 1, member_id: 2 };
        let file = MemberFile::joined(identity, keys.clone(), Vec::new());
        file.save(&config(joiner.path()).store_dir()).unwrap();
        (founder, joiner, keys)
    }

    #[test]
    fn joined_member_installs_its_keys_after_a_crash_at_any_point() {
        let files = |keys: &SharedKeys| {
            [
                ("sa.key", keys.service_account_key.clone()),
                ("ca.key", keys.ca_key.clone()),
                ("ca.crt", keys.ca_certificate.clone()),
            ]
        };
        for written in 0..=3 {
            let (_founder, dir, keys) = joined();
            let config = config(dir.path());
            std::fs::create_dir_all(config.pki_dir()).unwrap();
            for (name, content) in &files(&keys)[..written] {
                std::fs::write(config.pki_dir().join(name), content).unwrap();
            }
            for _ in 0..2 {
                let pki = Pki::open(&config, SystemTime::now()).unwrap();
                assert!(pki.shared_keys() == keys, "after {written} files");
                let file = MemberFile::load(&config.store_dir()).unwrap().unwrap();
                assert!(file.keys.is_none());
            }
        }
    }

    #[test]
    fn joined_member_never_generates_a_ca() {
        for lost in ["ca.crt", "ca.key", "sa.key"] {
            let (_founder, dir, _) = joined();
            let config = config(dir.path());
            Pki::open(&config, SystemTime::now()).unwrap();
            std::fs::remove_file(config.pki_dir().join(lost)).unwrap();
            let error = Pki::open(&config, SystemTime::now()).err().unwrap().to_string();
            assert!(error.contains(lost) && error.contains("missing"), "{error}");
        }
        let (_founder, dir, _) = joined();
        let other = tempfile::tempdir().unwrap();
        Pki::open(&config(other.path()), SystemTime::now()).unwrap();
        let pki_dir = config(dir.path()).pki_dir();
        std::fs::create_dir_all(&pki_dir).unwrap();
        std::fs::copy(config(other.path()).pki_dir().join("ca.crt"), pki_dir.join("ca.crt"))
            .unwrap();
        let error = Pki::open(&config(dir.path()), SystemTime::now()).err().unwrap().to_string();
        assert!(error.contains("another cluster"), "{error}");
    }

    #[test]
    fn peer_certificate_identifies_the_member() {
        let dir = tempfile::tempdir().unwrap();
        let config = config(dir.path());
        let now = SystemTime::now();
        let name = |id: u32| format!("member-{id}.cluster-2.rkube.internal");
        let error = peer(&config, &name(1), now).err().unwrap().to_string();
        assert!(error.contains("ca.crt"), "{error}");
        let pki = Pki::open(&config, now).unwrap();
        let certificate = |id, now| {
            let pair = peer(&config, &name(id), now).unwrap();
            assert_eq!(pair.bundle, pki.ca_pem());
            pair.own.pair_at(now).der().unwrap().0.remove(0)
        };
        let first = certificate(1, now);
        assert_eq!(first, certificate(1, now));
        let (_, parsed) = X509Certificate::from_der(&first).unwrap();
        assert_eq!(names_of(&parsed), [name(1)]);
        let usage = parsed.extended_key_usage().unwrap().unwrap().value;
        assert!(usage.client_auth && usage.server_auth);
        let other = certificate(3, now);
        assert_ne!(first, other);
        assert_ne!(other, certificate(3, now + 320 * DAY));
    }

    #[test]
    fn admin_kubeconfig_lists_the_other_members() {
        let dir = tempfile::tempdir().unwrap();
        let mut config = config(dir.path());
        let pki = Pki::open(&config, SystemTime::now()).unwrap();
        let read = || -> serde_json::Value {
            let text = std::fs::read_to_string(dir.path().join("admin.kubeconfig")).unwrap();
            rkube_api::yaml::parse_value(&text).unwrap()
        };
        assert!(read()["clusters"][0]["cluster"]["extensions"].is_null());
        let others = ["https://192.0.2.2:6443".to_owned()];
        pki.write_admin_kubeconfig(&config, &others).unwrap();
        let extension = &read()["clusters"][0]["cluster"]["extensions"][0];
        assert_eq!(extension["name"], "rkube.dev/members");
        assert_eq!(extension["extension"]["servers"], serde_json::json!(others));
        assert_eq!(read()["users"][0]["name"], "kubernetes-admin");
        config.api_address = Some([192, 0, 2, 9].into());
        pki.write_admin_kubeconfig(&config, &others).unwrap();
        let cluster = &read()["clusters"][0]["cluster"];
        assert_eq!(cluster["server"], "https://192.0.2.9:6443");
        let servers = &cluster["extensions"][0]["extension"]["servers"];
        assert_eq!(*servers, serde_json::json!(["https://127.0.0.1:6443", others[0]]));
    }

    #[test]
    fn secrets_are_readable_only_by_the_owner() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().unwrap();
        Pki::open(&config(dir.path()), SystemTime::now()).unwrap();
        for name in ["admin.kubeconfig", "server/pki/ca.key", "server/pki/sa.key"] {
            let mode = std::fs::metadata(dir.path().join(name)).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o600, "{name}");
        }
    }

    #[test]
    fn node_certificate_ignores_the_requested_subject() {
        let dir = tempfile::tempdir().unwrap();
        let pki = Pki::open(&config(dir.path()), SystemTime::now()).unwrap();
        let key = private_key::generate().unwrap();
        let mut params = CertificateParams::new(vec!["kubernetes".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, "kubernetes-admin");
        params.distinguished_name.push(DnType::OrganizationName, "system:masters");
        let csr = params.serialize_request(&key).unwrap().pem().unwrap();
        let address = IpAddr::from([10, 0, 0, 7]);
        let pem = pki.sign_node(&csr, "n1", &[address], SystemTime::now()).unwrap();
        let der = CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
        let identity = crate::identity::Identity::from_certificate(&der).unwrap();
        assert_eq!(identity.node_name(), Some("n1"));
        assert!(!identity.is_in(crate::identity::MASTERS));
        let (_, certificate) = X509Certificate::from_der(&der).unwrap();
        assert_eq!(names_of(&certificate), ["n1", "10.0.0.7"]);
        assert!(pki.sign_node("rubbish", "n1", &[], SystemTime::now()).is_err());
    }
}
