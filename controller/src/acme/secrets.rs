//! The Secrets that hold certificates and records.

use super::record::Record;
use super::requests::Request;
use crate::claim::if_same_version;
use crate::common::{annotation, name};
use crate::context::Context;
use anyhow::Result;
use k8s_openapi::api::core::v1::Secret;
use kube::api::Patch;
use rkube_api::extensions::acme::{self, Cause, Problem};
use rkube_api::tls_secret::{self, Leaf};
use rkube_runtime::{Client, ClientError, ObjectKey, Store};
use serde_json::json;
use std::collections::BTreeMap;

/// The namespace of the controller's own Secrets.
pub const NAMESPACE: &str = acme::SETTINGS.0;
/// On a Secret that the controller has created: the [`Request::issuer`].
pub const ISSUER: &str = "rkube.dev/issuer";
const RECORD_TYPE: &str = "rkube.dev/acme-record";
const RECORD_KEY: &str = "record.v1.json";

/// A certificate chain with its key, in PEM.
pub struct Issued {
    pub chain: String,
    pub key: String,
    /// The root, if clients do not know it.
    pub ca: Option<String>,
}

pub fn text<'a>(secret: &'a Secret, key: &str) -> Option<&'a str> {
    str::from_utf8(&secret.data.as_ref()?.get(key)?.0).ok()
}

/// The certificate of a Secret that the nodes can serve.
pub fn leaf(secret: &Secret) -> Option<Leaf> {
    tls_secret::read(secret).ok().and(Leaf::parse(text(secret, "tls.crt")?.as_bytes()))
}

pub fn issuer(secret: &Secret) -> Result<&str, Problem> {
    let issuer = annotation(&secret.metadata, ISSUER)
        .filter(|_| secret.type_.as_deref() == Some(tls_secret::TYPE));
    issuer.ok_or_else(|| {
        Cause::ForeignSecret.with("rkube did not create the Secret, and does not renew it")
    })
}

/// The cache of the records.
pub fn record_store(ctx: &Context) -> Store<Secret> {
    ctx.caches.selected(&format!("type={RECORD_TYPE},metadata.namespace={NAMESPACE}"))
}

/// Writes Secrets, and their new versions to the caches: with an outdated view, the reconciler would order again.
pub struct Secrets {
    pub client: Client,
    pub certificates: Store<Secret>,
    pub records: Store<Secret>,
}

impl Secrets {
    pub fn records(&self) -> BTreeMap<String, Record> {
        let read = |secret: &Secret| {
            Some((
                name(&secret.metadata).to_owned(),
                serde_json::from_str(text(secret, RECORD_KEY)?).ok()?,
            ))
        };
        self.records.list().iter().flat_map(|secret| read(secret)).collect()
    }

    pub async fn save(&self, record: &Record) -> Result<(), ClientError> {
        let key = ObjectKey::new(NAMESPACE, record.request.id());
        let secret = json!({
            "apiVersion": "v1", "kind": "Secret", "metadata": {"name": key.name},
            "type": RECORD_TYPE, "stringData": {RECORD_KEY: json!(record).to_string()},
        });
        self.client.patch(&key, Patch::Apply(secret)).await.map(|saved| self.records.apply(saved))
    }

    /// Reads the Secret of a request, which the cache lacks if it has another type. Fails if it is the user's.
    pub async fn read_own(&self, request: &Request) -> Result<Option<Secret>> {
        let secret =
            self.client.get_live(&ObjectKey::new(&request.namespace, &request.secret)).await?;
        secret.as_ref().map(issuer).transpose()?;
        Ok(secret)
    }

    /// The Secret has no owner, so that an Ingress which is deleted and created again needs no new order.
    pub async fn store(&self, request: &Request, issued: &Issued) -> Result<()> {
        let mut secret = json!({
            "metadata": {"namespace": request.namespace, "name": request.secret, "annotations": {ISSUER: request.issuer}},
            "type": tls_secret::TYPE, "stringData": {"tls.crt": issued.chain, "tls.key": issued.key},
        });
        if let Some(ca) = &issued.ca {
            secret["stringData"]["ca.crt"] = json!(ca);
        }
        self.certificates.apply(match self.read_own(request).await? {
            Some(Secret { metadata, .. }) => {
                self.client
                    .patch(&ObjectKey::of(&metadata), if_same_version(&metadata, secret))
                    .await?
            }
            None => self.client.create(&serde_json::from_value(secret)?).await?,
        });
        Ok(())
    }
}
