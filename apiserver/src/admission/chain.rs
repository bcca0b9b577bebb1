//! The chain that every write goes through, in upstream's order.
//!
//! 1. Mutating plugins, in the order of [`super::plugins`]: they complete the object or refuse it. The
//!    policies in CEL and the webhooks are the last of them. If one of these has changed the object,
//!    all plugins have a second round.
//! 2. The kind's own rules (by the handler).
//! 3. Validating plugins, in order, on the object as it will be kept.
//! 4. The quota, which goes into the very command that writes the object (by the handler).
//!
//! **To add a plugin**: implement [`Plugin`] in a module of its own and add one line to the list in
//! [`super::plugins`], where upstream has it (`AllOrderedPlugins`). A plugin that only computes implements
//! `admit_now` or `validate_now`; one that waits for somebody implements `admit` or `validate`.

use super::PluginContext;
use super::attributes::Attributes;
use super::namespace_locks::NamespaceLocks;
use futures::future::BoxFuture;
use rkube_api::ApiError;

/// What a plugin answers.
pub type Answer<'a> = BoxFuture<'a, Result<(), ApiError>>;

/// One plugin of the chain. A plugin keeps nothing of a request.
pub trait Plugin: Send + Sync {
    /// Upstream's name.
    fn name(&self) -> &'static str;

    /// Whether it has anything to do with such a request. Asked first and often, so it must be cheap.
    fn handles(&self, attributes: &Attributes<'_>) -> bool;

    /// Completes or refuses the object; may be called twice for one request.
    ///
    /// # Errors
    /// The refusal, as the client gets to see it.
    fn admit<'a>(
        &'a self,
        context: &'a PluginContext,
        attributes: &'a mut Attributes<'_>,
    ) -> Answer<'a> {
        Box::pin(std::future::ready(self.admit_now(context, attributes)))
    }

    /// [`Plugin::admit`] for a plugin that never waits.
    ///
    /// # Errors
    /// The refusal, as the client gets to see it.
    fn admit_now(
        &self,
        _context: &PluginContext,
        _attributes: &mut Attributes<'_>,
    ) -> Result<(), ApiError> {
        Ok(())
    }

    /// Refuses what may not be.
    ///
    /// # Errors
    /// The refusal, as the client gets to see it.
    fn validate<'a>(
        &'a self,
        context: &'a PluginContext,
        attributes: &'a Attributes<'_>,
    ) -> Answer<'a> {
        Box::pin(std::future::ready(self.validate_now(context, attributes)))
    }

    /// [`Plugin::validate`] for a plugin that never waits.
    ///
    /// # Errors
    /// The refusal, as the client gets to see it.
    fn validate_now(
        &self,
        _context: &PluginContext,
        _attributes: &Attributes<'_>,
    ) -> Result<(), ApiError> {
        Ok(())
    }
}

/// All plugins.
pub struct Chain {
    plugins: Vec<Box<dyn Plugin>>,
    /// What the plugins work with.
    pub context: PluginContext,
    /// Held while a namespace's quotas are charged.
    pub quota_locks: NamespaceLocks,
}

impl Chain {
    /// A chain of these, in this order. Each is asked in both phases.
    pub fn new(plugins: Vec<Box<dyn Plugin>>, context: PluginContext) -> Self {
        Chain { plugins, context, quota_locks: NamespaceLocks::default() }
    }

    /// Completes the object.
    ///
    /// # Errors
    /// The first refusal.
    pub async fn mutate(&self, attributes: &mut Attributes<'_>) -> Result<(), ApiError> {
        self.mutate_round(attributes).await?;
        if attributes.rounds.wanted {
            attributes.rounds.second = true;
            self.mutate_round(attributes).await?;
        }
        Ok(())
    }

    async fn mutate_round(&self, attributes: &mut Attributes<'_>) -> Result<(), ApiError> {
        for plugin in &self.plugins {
            if plugin.handles(attributes) {
                plugin
                    .admit(&self.context, attributes)
                    .await
                    .inspect_err(|e| told(plugin.name(), e))?;
            }
        }
        Ok(())
    }

    /// Holds the completed object against all rules but the quota.
    ///
    /// # Errors
    /// The first refusal.
    pub async fn validate(&self, attributes: &Attributes<'_>) -> Result<(), ApiError> {
        for plugin in &self.plugins {
            if plugin.handles(attributes) {
                plugin
                    .validate(&self.context, attributes)
                    .await
                    .inspect_err(|e| told(plugin.name(), e))?;
            }
        }
        Ok(())
    }
}

fn told(plugin: &str, error: &ApiError) {
    tracing::debug!(plugin, %error, "admission plugin rejected the request");
}
