//! Fetches the API objects that CSI calls need: the CSIDriver, Secrets and service account tokens.

use super::Csi;
use anyhow::{Result, anyhow};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{Pod, SecretReference};
use k8s_openapi::api::storage::v1::{CSIDriver, CSIDriverSpec};
use kube::api::Api;
use std::collections::BTreeMap;

/// The volume context key for the tokens that a driver requests.
const TOKENS_CONTEXT_KEY: &str = "csi.storage.k8s.io/serviceAccount.tokens";

/// The CSI type of contexts and secrets.
pub type StringMap = BTreeMap<String, String>;

impl Csi {
    /// The driver's CSIDriver spec, or the defaults if it has no CSIDriver object.
    pub(super) async fn driver_spec(&self, driver: &str) -> Result<CSIDriverSpec> {
        let found = Api::<CSIDriver>::all(self.client.clone()).get_opt(driver).await;
        let found =
            found.map_err(|error| anyhow!("failed to get CSIDriver {driver:?}: {error}"))?;
        Ok(found.map(|driver| driver.spec).unwrap_or_default())
    }

    /// The contents of a Secret to pass to a driver.
    pub(super) async fn secret(&self, from: Option<&SecretReference>) -> Result<StringMap> {
        let Some(SecretReference { name: Some(name), namespace }) = from else {
            return Ok(StringMap::new());
        };
        let secret = self.objects.secret(namespace.as_deref().unwrap_or_default(), name).await;
        let data = secret?.data.unwrap_or_default();
        let text = |ByteString(bytes)| String::from_utf8_lossy(&bytes).into_owned();
        Ok(data.into_iter().map(|(key, value)| (key, text(value))).collect())
    }

    /// Service account tokens of the pod for each audience that the driver requests, under the [`TOKENS`] key; empty if
    /// it requests none.
    pub(super) async fn tokens(&self, pod: &Pod, driver_spec: &CSIDriverSpec) -> Result<StringMap> {
        let requests = driver_spec.token_requests.as_deref().unwrap_or_default();
        let mut tokens = BTreeMap::new();
        for request in requests {
            let audience = Some(request.audience.clone()).filter(|audience| !audience.is_empty());
            let audiences = Some(Vec::from_iter(audience));
            let token = self.objects.token(pod, audiences, request.expiration_seconds).await?;
            tokens.insert(&request.audience, token);
        }
        if tokens.is_empty() {
            return Ok(StringMap::new());
        }
        let written = serde_json::to_string(&tokens)?;
        Ok([(TOKENS_CONTEXT_KEY.to_owned(), written)].into())
    }
}
