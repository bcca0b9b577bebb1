//! The Secrets that hold certificates and records.

use super::record::IssuanceRecord;
use super::requests::Request;
use crate::claim::if_same_version;
use crate::common::name;
use crate::context::Context;
use anyhow::Result;
use k8s_openapi::api::core::v1::Secret;
use kube::api::Patch;
use rkube_api::extensions::acme::{self, Cause, Problem};
use rkube_api::object::typed::find_annotation;
use rkube_api::tls_secret::{self, Leaf};
use rkube_runtime::{Client, ClientError, ObjectKey, Store};
use rkube_transport::crypto;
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
    tls_secret::read(secret, &crypto::provider()).ok()?;
    Leaf::parse(text(secret, "tls.crt")?.as_bytes())
}

/// The issuer of a Secret that the controller has created. Fails if the Secret is the user's.
pub fn issuer(secret: &Secret) -> Result<&str, Problem> {
    let is_tls = secret.type_.as_deref() == Some(tls_secret::TYPE);
    match find_annotation(&secret.metadata, ISSUER) {
        Some(issuer) if is_tls => Ok(issuer),
        _ => {
            Err(Cause::ForeignSecret.with("rkube did not create the Secret, and does not renew it"))
        }
    }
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
    /// The records by the ID of their requests. One that cannot be decoded is left out.
    pub fn records(&self) -> BTreeMap<String, IssuanceRecord> {
        let mut records = BTreeMap::new();
        for secret in self.records.list() {
            if let Some(json) = text(&secret, RECORD_KEY)
                && let Ok(record) = serde_json::from_str(json)
            {
                records.insert(name(&secret.metadata).to_owned(), record);
            }
        }
        records
    }

    pub async fn save(&self, record: &IssuanceRecord) -> Result<(), ClientError> {
        let key = ObjectKey::new(NAMESPACE, record.request.id());
        let secret = json!({
            "apiVersion": "v1", "kind": "Secret", "metadata": {"name": key.name},
            "type": RECORD_TYPE, "stringData": {RECORD_KEY: json!(record).to_string()},
        });
        let saved = self.client.patch(&key, Patch::Apply(secret)).await?;
        self.records.apply(saved);
        Ok(())
    }

    /// Reads the Secret of a request, which the cache lacks if it has another type. Fails if it is the user's.
    pub async fn read_managed(&self, request: &Request) -> Result<Option<Secret>> {
        let key = ObjectKey::new(&request.namespace, &request.secret);
        let secret = self.client.get_live(&key).await?;
        if let Some(secret) = &secret {
            issuer(secret)?;
        }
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
        let stored = match self.read_managed(request).await? {
            Some(Secret { metadata, .. }) => {
                let patch = if_same_version(&metadata, secret);
                self.client.patch(&ObjectKey::of(&metadata), patch).await?
            }
            None => self.client.create(&serde_json::from_value(secret)?).await?,
        };
        self.certificates.apply(stored);
        Ok(())
    }
}
