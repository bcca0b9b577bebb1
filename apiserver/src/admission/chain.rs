//! The admission chain that every write goes through, in upstream's order.
//!
//! 1. Mutating plugins, in the order of [`super::plugins`], ending with CEL policies and webhooks. If a policy or
//!    webhook changes the object, all plugins run a second time.
//! 2. The kind's own validation (run by the handler).
//! 3. Validating plugins, in order, on the object as it will be stored.
//! 4. The quota, which is charged in the same command that writes the object (by the handler).
//!
//! **To add a plugin**: implement [`Plugin`] in a new module and add one line to the list in [`super::plugins`], at
//! upstream's position (`AllOrderedPlugins`). A synchronous plugin implements `admit_now` or `validate_now`; an
//! asynchronous one implements `admit` or `validate`.

use super::PluginContext;
use super::attributes::Attributes;
use super::namespace_locks::NamespaceLocks;
use futures::future::BoxFuture;
use rkube_api::ApiError;

/// The result of an asynchronous plugin.
pub type PluginFuture<'a> = BoxFuture<'a, Result<(), ApiError>>;

/// An admission plugin. Plugins keep no per-request state.
pub trait Plugin: Send + Sync {
    /// The plugin's name in upstream.
    fn name(&self) -> &'static str;

    /// Whether the plugin applies to the request. Called first and often, so it must be cheap.
    fn handles(&self, attributes: &Attributes<'_>) -> bool;

    /// Mutates the object, or rejects the request with the error that the client receives. May be called twice for one
    /// request.
    fn admit<'a>(
        &'a self,
        context: &'a PluginContext,
        attributes: &'a mut Attributes<'_>,
    ) -> PluginFuture<'a> {
        Box::pin(std::future::ready(self.admit_now(context, attributes)))
    }

    /// [`Plugin::admit`] for a synchronous plugin.
    fn admit_now(
        &self,
        _context: &PluginContext,
        _attributes: &mut Attributes<'_>,
    ) -> Result<(), ApiError> {
        Ok(())
    }

    /// Validates the request, or rejects it with the error that the client receives.
    fn validate<'a>(
        &'a self,
        context: &'a PluginContext,
        attributes: &'a Attributes<'_>,
    ) -> PluginFuture<'a> {
        Box::pin(std::future::ready(self.validate_now(context, attributes)))
    }

    /// [`Plugin::validate`] for a synchronous plugin.
    fn validate_now(
        &self,
        _context: &PluginContext,
        _attributes: &Attributes<'_>,
    ) -> Result<(), ApiError> {
        Ok(())
    }
}

/// The ordered list of admission plugins.
pub struct Chain {
    plugins: Vec<Box<dyn Plugin>>,
    /// The dependencies of the plugins.
    pub context: PluginContext,
    /// Held while a namespace's quotas are charged.
    pub quota_locks: NamespaceLocks,
}

impl Chain {
    /// Creates a chain that runs the plugins in the given order, in both phases.
    pub fn new(plugins: Vec<Box<dyn Plugin>>, context: PluginContext) -> Self {
        Chain { plugins, context, quota_locks: NamespaceLocks::default() }
    }

    /// Runs the mutating phase, stopping at the first rejection.
    pub async fn mutate(&self, attributes: &mut Attributes<'_>) -> Result<(), ApiError> {
        self.mutate_round(attributes).await?;
        if attributes.reinvocation.wanted {
            attributes.reinvocation.second = true;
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
                    .inspect_err(|e| log_rejection(plugin.name(), e))?;
            }
        }
        Ok(())
    }

    /// Runs the validating phase, stopping at the first rejection. Does not check quotas.
    pub async fn validate(&self, attributes: &Attributes<'_>) -> Result<(), ApiError> {
        for plugin in &self.plugins {
            if plugin.handles(attributes) {
                plugin
                    .validate(&self.context, attributes)
                    .await
                    .inspect_err(|e| log_rejection(plugin.name(), e))?;
            }
        }
        Ok(())
    }
}

fn log_rejection(plugin: &str, error: &ApiError) {
    tracing::debug!(plugin, %error, "admission plugin rejected the request");
}
