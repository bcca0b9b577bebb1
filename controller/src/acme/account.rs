//! The cluster's accounts, one for each directory. They share a Secret with the user's external account binding.

use super::digest;
use super::http::CaClient;
use super::secrets::{NAMESPACE, text};
use anyhow::{Context as _, Result, bail};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use instant_acme::{Account, ExternalAccountKey, NewAccount};
use k8s_openapi::api::core::v1::Secret;
use kube::api::Patch;
use rkube_runtime::{Client, ObjectKey};
use serde_json::{Value, json};

const SECRET: &str = "acme-account";

/// The Secret's keys for the credentials and for the registered contact.
fn keys(directory: &str) -> [String; 2] {
    ["account.v1", "contact"].map(|prefix| format!("{prefix}.{}", digest(&directory)))
}

async fn patch(client: &Client, patch: Value) -> Result<()> {
    client.patch::<Secret>(&ObjectKey::new(NAMESPACE, SECRET), Patch::Merge(patch)).await?;
    Ok(())
}

/// Loads the account, or registers it. Calls must not overlap.
pub async fn open(
    client: &Client,
    http: &CaClient,
    directory: &str,
    email: Option<&str>,
) -> Result<Account> {
    let empty =
        serde_json::from_value(json!({"metadata": {"namespace": NAMESPACE, "name": SECRET}}))?;
    let secret: Secret = match client.get_live(&ObjectKey::new(NAMESPACE, SECRET)).await? {
        Some(secret) => secret,
        None => client.create(&empty).await?,
    };
    let [account_key, contact_key] = keys(directory);
    let url = email.map(|email| format!("mailto:{email}"));
    let contact = &Vec::from_iter(url.as_deref());
    let builder = Account::builder_with_http(Box::new(http.clone()));
    let Some(stored) = text(&secret, &account_key) else {
        let new =
            NewAccount { contact, terms_of_service_agreed: true, only_return_existing: false };
        let binding =
            binding(&secret).with_context(|| format!("invalid Secret {NAMESPACE}/{SECRET}"))?;
        let (account, credentials) =
            builder.create(&new, directory.into(), binding.as_ref()).await?;
        let data =
            json!({account_key: json!(credentials).to_string(), contact_key: contact.concat()});
        patch(client, json!({"stringData": data})).await?;
        return Ok(account);
    };
    // Tenants see this error, so it must not quote the Secret.
    let credentials = serde_json::from_str(stored).ok();
    let credentials = credentials
        .with_context(|| format!("invalid account in the Secret {NAMESPACE}/{SECRET}"))?;
    let account = builder.from_credentials(credentials).await?;
    if text(&secret, &contact_key).unwrap_or_default() != contact.concat() {
        account.update_contacts(contact).await?;
        patch(client, json!({"stringData": {contact_key: contact.concat()}})).await?;
    }
    Ok(account)
}

/// Removes an account that the CA no longer knows.
pub async fn forget(client: &Client, directory: &str) -> Result<()> {
    let removals = Value::from_iter(keys(directory).map(|key| (key, Value::Null)));
    patch(client, json!({"data": removals})).await
}

fn binding(secret: &Secret) -> Result<Option<ExternalAccountKey>> {
    match ["eab-key-id", "eab-hmac-key"].map(|key| text(secret, key).map(str::trim)) {
        [None, None] => Ok(None),
        [Some(id), Some(key)] => {
            let key = URL_SAFE_NO_PAD.decode(key.trim_end_matches('=')).ok();
            let key = key.context("eab-hmac-key is not in base64url")?;
            Ok(Some(ExternalAccountKey::new(id.into(), &key)))
        }
        _ => bail!("eab-key-id and eab-hmac-key require each other"),
    }
}
