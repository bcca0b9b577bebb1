//! External authenticators: OpenID Connect issuers and the token review webhook.

mod configuration;
mod expression;
mod issuer;
pub(crate) mod jwt;
mod mapping;
mod token_webhook;

use crate::config::access::{TokenWebhookConfig, UsersConfig};
use crate::config::file::{self, SettingsError, require};
use crate::identity::{AUTHENTICATED, Identity, UNAUTHENTICATED};
use crate::outbound::webhook_client::WebhookClient;
use crate::outbound::webhook_file;
use anyhow::{Context as _, Result, bail};
use issuer::Issuer;
use jwt::Jwt;
use std::path::Path;
use token_webhook::TokenWebhook;

/// The configured external authenticators.
pub struct Users {
    issuers: Vec<Issuer>,
    webhook: Option<TokenWebhook>,
}

impl Users {
    /// Reads the configuration. Makes no calls yet, because an issuer may run in this cluster.
    pub fn open(config: &UsersConfig) -> Result<Self, SettingsError> {
        let issuers = |path: &Path| file::read("authentication configuration", path, Issuer::all);
        let webhook = |config: &TokenWebhookConfig| {
            file::read("token webhook", &config.file, |text| {
                TokenWebhook::new(webhook_file::parse(text, &config.file)?, config.clone())
            })
        };
        Ok(Users {
            issuers: config.authentication_file.as_deref().map_or(Ok(Vec::new()), issuers)?,
            webhook: config.token_webhook.as_ref().map(webhook).transpose()?,
        })
    }

    /// Whether any OIDC issuer is configured.
    pub fn has_issuers(&self) -> bool {
        !self.issuers.is_empty()
    }

    /// Keeps the issuers' keys up to date. Runs forever.
    pub async fn refresh_keys(&self, client: &WebhookClient) {
        futures::future::join_all(self.issuers.iter().map(|i| i.refresh_keys(client))).await;
    }

    /// The user of a token and the audiences for which it is valid, or the reason why it is rejected. `own` is this
    /// server's audience.
    pub async fn identify(
        &self,
        client: &WebhookClient,
        token: &str,
        audiences: &[String],
        own: &str,
    ) -> Result<(Identity, Vec<String>)> {
        let jwt = Jwt::parse(token);
        let issued = jwt
            .as_ref()
            .and_then(|jwt| Some((self.issuers.iter().find(|i| i.is_named_in(jwt))?, jwt)));
        let (mut identity, mut valid_for) = match (issued, &self.webhook) {
            (Some((issuer, jwt)), _) => (issuer.identify(jwt).await.context("oidc")?, Vec::new()),
            (None, Some(webhook)) => {
                webhook.review(client, token, audiences).await.map_err(anyhow::Error::msg)?
            }
            (None, None) => bail!("invalid bearer token"),
        };
        // If the authenticator returns no audiences, the token is valid for this server only.
        if valid_for.is_empty() {
            valid_for.push(own.into());
        }
        valid_for.retain(|audience| audiences.contains(audience));
        require(!valid_for.is_empty(), "the token is for other audiences")?;
        require(!identity.user.is_empty(), "the username is empty")?;
        if !identity.is_authenticated() && !identity.is_in(UNAUTHENTICATED) {
            identity.groups.push(AUTHENTICATED.into());
        }
        Ok((identity, valid_for))
    }
}
