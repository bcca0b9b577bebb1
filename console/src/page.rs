//! What a view receives and returns.

use crate::console::Console;
use crate::route::Route;
use crate::source::{Feed, Loaded, Missing, Sources};
use maud::Html;
use rkube_cli::discovery::{self, ApiResource};
use rkube_cli::error::{Error, Result};
use std::rc::Rc;
use std::time::Duration;

/// How soon a new CustomResourceDefinition appears.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(5);

/// One tab's URL and sources.
pub struct Page {
    pub console: Rc<Console>,
    pub route: Route,
    pub sources: Sources,
}

pub struct View {
    /// The title of the browser tab.
    pub title: String,
    /// The content of `<main>`, which has one `<h1>`.
    pub body: Html,
}

impl Page {
    /// Returns the latest value of a source, and starts it if necessary. `run` is called again after an error.
    ///
    /// A source is identified by `key` and by the place in the code where `run` is written. Everything that `run`
    /// captures must therefore be part of the key.
    pub fn source<T: 'static>(
        &self,
        key: &str,
        run: impl AsyncFn(&Feed<T>) -> Result<()> + 'static,
    ) -> Loaded<T> {
        self.sources.read(key, run)
    }

    /// A source for data that cannot be watched. `interval` separates the end of one fetch from the next.
    pub fn poll<T: 'static>(
        &self,
        key: &str,
        interval: Duration,
        fetch: impl AsyncFn(&Console) -> Result<T> + 'static,
    ) -> Loaded<T> {
        self.source(key, async move |feed| {
            loop {
                feed.set(fetch(feed.console()).await?);
                tokio::time::sleep(interval).await;
            }
        })
    }

    /// All resources that the server serves, with the preferred version of each first.
    pub fn resources(&self) -> Loaded<Vec<ApiResource>> {
        self.poll("discovery", DISCOVERY_INTERVAL, async |c| discovery::discover(&c.http).await)
    }

    /// Resolves a type as commands accept it, such as `pods` or `deployment.apps`.
    pub fn resource(&self, name: &str) -> Result<ApiResource, Missing> {
        let built_in = self.console.state::<BuiltIn>();
        if let Some(found) = discovery::find(&built_in.0, name) {
            return Ok(found);
        }
        let unknown = || Error::msg(format!("the server has no resource type {name:?}")).into();
        discovery::find(&self.resources()?, name).ok_or_else(unknown)
    }
}

/// The types that need no discovery.
struct BuiltIn(Vec<ApiResource>);

impl Default for BuiltIn {
    fn default() -> Self {
        BuiltIn(discovery::well_known().collect())
    }
}
