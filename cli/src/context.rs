//! The context of a command: flags, streams, the client and the resource types.

use crate::client::Http;
use crate::discovery::{self, ApiResource};
use crate::error::{Error, Result};
use crate::flags::GlobalFlags;
use crate::io::Io;
use crate::kubeconfig::Kubeconfig;
use crate::scope::Scope;
use jiff::Timestamp;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use tokio::sync::{Mutex, OnceCell};

/// The state of one rkubectl invocation.
pub struct Context {
    /// The global flags.
    pub flags: GlobalFlags,
    /// The standard streams.
    pub io: Io,
    http: OnceCell<Http>,
    kubeconfig: OnceCell<Kubeconfig>,
    discovered: OnceCell<Vec<ApiResource>>,
    known: Vec<ApiResource>,
    now: Option<Timestamp>,
    /// By namespace.
    pub(crate) scopes: Mutex<BTreeMap<String, Scope>>,
    pub(crate) image_namespaces: tokio::sync::OnceCell<crate::images::Namespaces>,
    /// Whether a YAML document has been printed, so that the next one needs a separator.
    pub printed_yaml: AtomicBool,
}

impl Context {
    /// Creates a context that connects when a command first needs the server.
    pub fn new(flags: GlobalFlags, io: Io) -> Self {
        Context {
            flags,
            io,
            http: OnceCell::new(),
            kubeconfig: OnceCell::new(),
            discovered: OnceCell::new(),
            known: discovery::well_known().collect(),
            now: None,
            scopes: Mutex::default(),
            image_namespaces: tokio::sync::OnceCell::new(),
            printed_yaml: AtomicBool::new(false),
        }
    }

    /// Creates a context with an existing client.
    pub fn with_http(flags: GlobalFlags, io: Io, http: Http) -> Self {
        Context { http: OnceCell::new_with(Some(http)), ..Context::new(flags, io) }
    }

    /// Returns a context for another view of the cluster. See [`Http::with_path_prefix`].
    pub async fn with_path_prefix(&self, prefix: &str) -> Result<Self> {
        let http = self.http().await?.with_path_prefix(prefix);
        Ok(Context {
            kubeconfig: self.kubeconfig.clone(),
            now: self.now,
            ..Context::with_http(self.flags.clone(), self.io.clone(), http)
        })
    }

    /// Returns a context for another command, with the same connection and kubeconfig.
    pub fn for_command(&self, namespace: Option<String>, io: Io) -> Self {
        Context {
            http: OnceCell::new_with(self.http.get().map(|http| http.with_io(io.clone()))),
            kubeconfig: self.kubeconfig.clone(),
            ..Context::new(GlobalFlags { namespace, ..self.flags.clone() }, io)
        }
    }

    /// Fixes the current time.
    pub fn at(self, now: Timestamp) -> Self {
        Context { now: Some(now), ..self }
    }

    /// The effective kubeconfig.
    pub async fn kubeconfig(&self) -> Result<&Kubeconfig> {
        self.kubeconfig.get_or_try_init(|| async { Kubeconfig::load(&self.flags) }).await
    }

    /// The cluster's name in the kubeconfig.
    pub async fn cluster_name(&self) -> Result<String> {
        let config = self.kubeconfig().await?;
        let context = config.entry("contexts", &config.context_name(&self.flags));
        let name_in_context = context.and_then(|context| context["cluster"].as_str());
        Ok(self.flags.cluster.as_deref().or(name_in_context).unwrap_or("rkube").into())
    }

    /// Prompts for a confirmation, and fails without one. For commands that have the flag `--yes`.
    pub fn require_confirmation(&self) -> Result<()> {
        if !self.io.stdin_is_terminal {
            return Err(Error::msg(
                "nothing was changed: stdin is not a terminal, so confirm with --yes",
            ));
        }
        if self.io.confirm()? { Ok(()) } else { Err(Error::Plain("Nothing was changed.".into())) }
    }

    /// The API client, created on first use.
    pub async fn http(&self) -> Result<&Http> {
        self.http
            .get_or_try_init(|| async {
                Http::connect(self.kubeconfig().await?, &self.flags, self.io.clone()).await
            })
            .await
    }

    /// The namespace from the flags or the kubeconfig, or else `default`.
    pub async fn namespace(&self) -> Result<String> {
        if let Some(ns) = &self.flags.namespace {
            return Ok(ns.clone());
        }
        if self.http.initialized() && !self.kubeconfig.initialized() {
            return Ok("default".into());
        }
        let chosen = self.kubeconfig().await?.choose(&self.flags)?;
        Ok(if chosen.namespace.is_empty() { "default".into() } else { chosen.namespace })
    }

    /// The current time, for ages.
    pub fn now(&self) -> Timestamp {
        self.now.unwrap_or_else(Timestamp::now)
    }

    /// All resources that the server serves.
    pub async fn resources(&self) -> Result<&[ApiResource]> {
        let http = self.http().await?;
        let found = self.discovered.get_or_try_init(|| discovery::discover(http)).await?;
        Ok(found)
    }

    /// Resolves a resource name from the command line.
    pub async fn resource(&self, typed: &str) -> Result<ApiResource> {
        if let Some(found) = discovery::find(&self.known, typed) {
            return Ok(found);
        }
        discovery::find(self.resources().await?, typed)
            .ok_or_else(|| Error::msg(format!("the server doesn't have a resource type {typed:?}")))
    }

    /// The resources of a category such as `all`, in the server's order; empty if there is none.
    pub async fn category(&self, name: &str) -> Result<Vec<ApiResource>> {
        let mut seen = std::collections::HashSet::new();
        let members = self.resources().await?.iter().filter(|r| {
            r.categories.iter().any(|c| c == name) && r.verbs.iter().any(|v| v == "list")
        });
        Ok(members.filter(|r| seen.insert(r.qualified())).cloned().collect())
    }

    /// The resource that serves a kind. The error names `file` if there is none.
    pub async fn resource_of_kind(
        &self,
        api_version: &str,
        kind: &str,
        file: &str,
    ) -> Result<ApiResource> {
        let (group, version) = rkube_api::meta::split_api_version(api_version);
        let fits = |r: &&ApiResource| r.group == group && r.version == version && r.kind == kind;
        if let Some(found) = self.known.iter().find(fits) {
            return Ok(found.clone());
        }
        self.resources().await?.iter().find(fits).cloned().ok_or_else(|| {
            let hint = match (group, kind) {
                ("cert-manager.io", "ClusterIssuer" | "Issuer") => format!(
                    "\nrkube obtains certificates without cert-manager: create the ConfigMap kube-system/acme instead, as {} describes",
                    rkube_process::manual::page("https.md")
                ),
                _ => String::new(),
            };
            Error::msg(format!(
                "resource mapping not found for name: \"{{name}}\" namespace: \"{{namespace}}\" from {file:?}: no matches for kind {kind:?} in version {api_version:?}\nensure CRDs are installed first{hint}"
            ))
        })
    }
}
