//! Where the data of volumes is backed up: one restic repository for each claim UID.
//!
//! The member with `--backup-volumes` publishes its settings in a Secret, so that backups continue without it. The
//! Secret has a key that is derived from the passphrase. A node gets only the passwords of the repositories that it uses.
//!
//! A restored cluster inherits the Secret. It can read the repositories, but writes to them only once one of its members
//! has published the settings again, and then under a host name of its own.

use super::archive::Passphrase;
use super::location::Location;
use super::schedule::MINUTE;
use crate::args::BackupSchedule;
use anyhow::{Context, Result, ensure};
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use kube::api::{Api, ListParams, Patch, PatchParams};
use ring::hmac;
use rkube_api::hex;
use rkube_apiserver::HexId;
use rkube_apiserver::membership::store_setup::REVISIONS_SKIPPED;
use rkube_report::volumes::SECRET;
use rkube_report::volumes::tasks::Repository;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;

const FIELD: &str = "settings.v1.json";
/// Variables with this prefix replace the bucket's credentials for volumes.
const OWN_CREDENTIALS: &str = "RKUBE_VOLUMES_";
/// No namespace has such a name.
const MARKER_PREFIX: &str = "location_";
/// Stands for an ancestor that did not record its ID.
const UNKNOWN_CLUSTER: HexId = HexId(0);

/// The source of all passwords. Existing repositories depend on its derivation.
#[derive(Clone, Deserialize, Serialize)]
pub(super) struct Key([u8; 32]);

impl Key {
    pub fn of(passphrase: &Passphrase) -> Self {
        Key(passphrase.derive(b"rkube volume backups 1"))
    }

    pub fn password(&self, uid: &str) -> String {
        hex(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.0), uid.as_bytes()).as_ref())
    }

    fn digest(&self, text: &str) -> String {
        self.password(&format!("digest of {text}"))[..8].to_owned()
    }
}

#[derive(Clone, Deserialize, Serialize)]
pub struct Settings {
    /// The member that published them.
    member: String,
    /// The cluster in which that member published them. Earlier versions do not record it.
    #[serde(default)]
    cluster: Option<HexId>,
    /// The host names in the snapshots of that cluster, and then of its ancestors.
    #[serde(default = "first_lineage")]
    lineage: Vec<String>,
    /// The parent of all repositories. It depends on the key, because a new passphrase cannot open the old ones.
    root: String,
    key: Key,
    credentials: BTreeMap<String, String>,
    marker: Option<String>,
    /// `None` after the member has dropped the flag. Existing backups can then still be restored.
    pub schedule: Option<String>,
    pub keep: usize,
}

fn first_lineage() -> Vec<String> {
    vec![Repository::first_host()]
}

/// The Secret, as a cluster has it at a revision.
struct Stored {
    cluster: HexId,
    revision: u64,
    secret: Option<Secret>,
}

impl Stored {
    async fn read(client: &kube::Client, cluster: HexId) -> Result<Self> {
        let by_name = ListParams::default().fields(&format!("metadata.name={}", SECRET.1));
        let mut list = Api::<Secret>::namespaced(client.clone(), SECRET.0).list(&by_name).await?;
        let revision = parse_revision(list.metadata.resource_version)?;
        Ok(Stored { cluster, revision, secret: list.items.pop() })
    }

    /// A restore raises the revision by a large step.
    fn was_restored_since(&self, revision: u64) -> bool {
        self.revision.saturating_sub(revision) >= REVISIONS_SKIPPED
    }

    fn settings(&self) -> Result<Option<Settings>> {
        let Some(secret) = &self.secret else { return Ok(None) };
        let mut settings = Settings::parse(secret)?;
        if settings.cluster.is_none() {
            let is_inherited = self.was_restored_since(parse_revision(secret.resource_version())?);
            settings.cluster = Some(if is_inherited { UNKNOWN_CLUSTER } else { self.cluster });
        }
        Ok(Some(settings))
    }

    /// The lineage of the settings that a member of this cluster publishes.
    fn next_lineage(&self) -> Vec<String> {
        let (mut lineage, is_new_generation) = match self.settings() {
            Ok(Some(old)) => (old.lineage.clone(), old.is_inherited_by(self.cluster)),
            Ok(None) | Err(_) => (first_lineage(), self.was_restored_since(0)),
        };
        if is_new_generation {
            lineage.insert(0, format!("rkube-{}", self.cluster));
        }
        lineage
    }
}

/// Parses the `resourceVersion` of a response.
pub fn parse_revision(text: Option<String>) -> Result<u64> {
    Ok(text.context("the response has no resourceVersion")?.parse()?)
}

impl Settings {
    /// `cluster` is the ID of the client's cluster.
    pub async fn read(client: &kube::Client, cluster: HexId) -> Result<Option<Self>> {
        Stored::read(client, cluster).await?.settings()
    }

    /// Whether an ancestor of this cluster published them.
    pub fn is_inherited_by(&self, cluster: HexId) -> bool {
        self.cluster != Some(cluster)
    }

    /// The host names in the snapshots of the publishing cluster, and then of its ancestors.
    pub fn lineage(&self) -> &[String] {
        &self.lineage
    }

    pub fn parse(secret: &Secret) -> Result<Self> {
        let json = secret.data.as_ref().and_then(|data| data.get(FIELD));
        let settings = json.and_then(|json| serde_json::from_slice::<Settings>(&json.0).ok());
        settings.filter(|settings| !settings.lineage.is_empty()).with_context(|| {
            format!(
                "the Secret {} is invalid; restart the member that has --backup-volumes",
                SECRET.1
            )
        })
    }

    /// Changes with the location and with the passphrase.
    pub fn destination(&self) -> String {
        self.key.digest(&self.root)
    }

    pub fn repository(&self, namespace: &str, claim: &str, uid: &str) -> Repository {
        let backend = if self.marker.is_some() { "local" } else { "s3" };
        let mut environment = self.credentials.clone();
        environment.extend([
            (
                "RESTIC_REPOSITORY".into(),
                format!("{backend}:{}/{namespace}/{claim}/{uid}", self.root),
            ),
            ("RESTIC_PASSWORD".into(), self.key.password(uid)),
        ]);
        Repository { environment, marker: self.marker.clone(), host: self.lineage[0].clone() }
    }

    /// The UIDs of all claims of this name that have a repository.
    pub async fn uids(&self, namespace: &str, claim: &str) -> Result<Vec<String>> {
        if let Some(marker) = &self.marker {
            ensure!(
                tokio::fs::try_exists(marker).await?,
                "{marker} does not exist on this member; mount the backup directory"
            );
        }
        let dir = format!("{}/{namespace}/{claim}", self.root);
        Location::with_credentials(&dir, |name| self.credentials.get(name).cloned())?.list().await
    }

    /// The settings in a member's flags. [`publish`] adds the cluster, its lineage and a directory's marker.
    pub fn of(args: &BackupSchedule, member: &str) -> Result<Option<Self>> {
        let (true, Some(place), Some(file)) =
            (args.backup_volumes, &args.backup_to, &args.backup_passphrase_file)
        else {
            return Ok(None);
        };
        let (place, credentials) = match Location::parse(place)? {
            Location::Bucket(bucket) => (bucket.url, credentials(|name| std::env::var(name).ok())?),
            Location::Dir(dir) => {
                (std::path::absolute(dir)?.display().to_string(), BTreeMap::new())
            }
        };
        let key = Key::of(&Passphrase::read(file)?);
        let root = format!("{place}/volumes/{}", key.digest("the key"));
        let (schedule, keep) = (Some(args.backup_schedule.clone()), args.backup_keep.get());
        Ok(Some(Settings {
            member: member.into(),
            cluster: None,
            lineage: first_lineage(),
            root,
            key,
            credentials,
            marker: None,
            schedule,
            keep,
        }))
    }

    /// Finds or creates the marker of a directory.
    async fn marked(mut self) -> Result<Self> {
        if self.root.starts_with('/') {
            let dir = Location::parse(&self.root)?;
            let existing =
                dir.list().await?.into_iter().find(|name| name.starts_with(MARKER_PREFIX));
            let name = existing
                .unwrap_or_else(|| format!("{MARKER_PREFIX}{:016x}", rand::random::<u64>()));
            dir.put(&name, b"Nodes recognize the backup directory by this file.\n".into()).await?;
            self.marker = Some(format!("{dir}/{name}"));
        }
        Ok(self)
    }
}

/// Without both keys, restic would search for credentials, also at a cloud's metadata address.
fn credentials(variable: impl Fn(&str) -> Option<String>) -> Result<BTreeMap<String, String>> {
    let names = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];
    let get = |prefix: &str, name: &str| {
        variable(&format!("{prefix}{name}")).filter(|value| !value.is_empty())
    };
    let prefix = if names.iter().any(|name| get(OWN_CREDENTIALS, name).is_some()) {
        OWN_CREDENTIALS
    } else {
        ""
    };
    let mut all = BTreeMap::from_iter(
        names.iter().filter_map(|name| Some((name.to_string(), get(prefix, name)?))),
    );
    for name in &names[..2] {
        ensure!(all.contains_key(*name), "{prefix}{name} is not set");
    }
    let region = get("", "AWS_REGION").unwrap_or_else(|| "us-east-1".into());
    all.extend(["AWS_REGION", "AWS_DEFAULT_REGION"].map(|name| (name.into(), region.clone())));
    Ok(all)
}

/// Publishes a member's settings, or ends the schedule that it published earlier.
pub async fn publish(client: kube::Client, own: Option<Settings>, member: String, cluster: HexId) {
    let attempt = async || {
        let stored = Stored::read(&client, cluster).await?;
        let settings = match (own.clone(), stored.settings()) {
            (Some(new), old) => {
                if let Some(old) = old.ok().flatten().filter(|old| old.root != new.root) {
                    tracing::warn!(
                        old = old.root,
                        new = new.root,
                        "the location or passphrase of volume backups has changed; rkube no longer lists or deletes the old ones"
                    );
                }
                let lineage = stored.next_lineage();
                Settings { cluster: Some(cluster), lineage, ..new }.marked().await?
            }
            (None, old) => {
                match old?.filter(|old| old.member == member && old.schedule.is_some()) {
                    Some(old) => {
                        tracing::warn!(
                            "volumes are no longer backed up, because --backup-volumes is not set"
                        );
                        Settings { schedule: None, ..old }
                    }
                    None => return Ok(()),
                }
            }
        };
        let data = k8s_openapi::ByteString(serde_json::to_vec(&settings)?);
        let secret = json!({"apiVersion": "v1", "kind": "Secret", "data": {FIELD: data}, "metadata": {"name": SECRET.1}});
        let secrets = Api::<Secret>::namespaced(client.clone(), SECRET.0);
        secrets
            .patch(SECRET.1, &PatchParams::apply("rkube").force(), &Patch::Apply(secret))
            .await?;
        anyhow::Ok(())
    };
    // The first attempts may precede the election of a leader.
    let mut delay = MINUTE / 64;
    while let Err(error) = attempt().await {
        if own.is_some() {
            tracing::warn!("failed to enable backups of volumes, will retry: {error:#}");
        }
        tokio::time::sleep(delay).await;
        delay = MINUTE.min(delay * 2);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected value is from Python's `hashlib` and `hmac`.
    #[test]
    fn passwords_of_existing_repositories_do_not_change() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "\u{feff}correct horse battery\r\n").unwrap();
        let key = Key::of(&Passphrase::read(file.path()).unwrap());
        assert_eq!(
            key.password("uid"),
            "ff67344d799be63b73d8ccd2c6e8fb53506f301d51159bec2af55b1230622c0d"
        );
        assert_eq!(key.digest("the key"), "d811e424");
    }

    const THIS: HexId = HexId(0xa);

    /// Settings as 4c84ab52 wrote them, with further fields, at revision 100.
    fn secret(more: serde_json::Value) -> Secret {
        let key = [0; 32];
        let mut settings = json!({"member": "a", "root": "/b/volumes/1", "key": key, "credentials": {},
            "marker": null, "schedule": "0 * * * *", "keep": 2});
        settings.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        let data = k8s_openapi::ByteString(settings.to_string().into_bytes());
        let secret = json!({"metadata": {"resourceVersion": "100"}, "data": {FIELD: data}});
        serde_json::from_value(secret).unwrap()
    }

    #[test]
    fn only_a_restored_cluster_gets_a_new_host_name() {
        let restored = 200 + REVISIONS_SKIPPED;
        let of_this = secret(json!({"cluster": THIS, "lineage": ["this", "parent"]}));
        let of_parent = secret(json!({"cluster": HexId(0xb), "lineage": ["parent"]}));
        for (secret, revision, is_inherited, lineage) in [
            (None, 200, None, "rkube-agent"),
            (None, restored, None, "rkube-000000000000000a rkube-agent"),
            (Some(secret(json!({}))), 200, Some(false), "rkube-agent"),
            (Some(secret(json!({}))), restored, Some(true), "rkube-000000000000000a rkube-agent"),
            (Some(of_this), restored, Some(false), "this parent"),
            (Some(of_parent), restored, Some(true), "rkube-000000000000000a parent"),
        ] {
            let stored = Stored { cluster: THIS, revision, secret };
            let settings = stored.settings().unwrap();
            assert_eq!(settings.map(|settings| settings.is_inherited_by(THIS)), is_inherited);
            assert_eq!(stored.next_lineage().join(" "), lineage);
        }
    }

    #[test]
    fn separate_credentials_are_never_mixed_with_the_clusters() {
        let all = credentials(|name| {
            (!name.starts_with("RKUBE_VOLUMES_AWS_SESSION")).then(|| name.into())
        })
        .unwrap();
        assert_eq!(all["AWS_ACCESS_KEY_ID"], "RKUBE_VOLUMES_AWS_ACCESS_KEY_ID");
        assert!(!all.contains_key("AWS_SESSION_TOKEN"));
        assert!(
            credentials(|name| (!name.starts_with("RKUBE_VOLUMES_AWS_SE")).then(|| name.into()))
                .is_err()
        );
    }
}
