//! Merges a cluster's administrator into the user's kubeconfig.

use super::machine::{Machine, is_same_cluster};
use super::objects::Member;
use super::site::{EXTENSION, Site, extension};
use super::ssh::{self, Login};
use rkube_api::object::{list, text};
use rkube_cli::client::Http;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::flags::GlobalFlags;
use rkube_cli::kubeconfig::{self, Kubeconfig, SECTIONS, named_entry};
use rkube_cli::values::endpoint;
use rkube_client::{MEMBERS_EXTENSION, SERVER_NAME};
use serde_json::{Value, json};
use std::time::Duration;

/// The default name of a rehearsal's entries.
const REHEARSAL: &str = "rehearsal";
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(clap::Args, Debug)]
pub struct KubeconfigArgs {
    /// SSH destination of a member; defaults to a member of the current context's cluster
    machine: Option<String>,
    #[command(flatten)]
    context: ContextArgs,
}

#[derive(clap::Args, Debug, Default)]
pub struct ContextArgs {
    /// Name of the cluster and the context in your kubeconfig; defaults to the name of the first machine
    #[arg(long)]
    name: Option<String>,
    /// URL at which this computer reaches the API; defaults to the hosts to which ssh connects
    #[arg(long, value_name = "URL", value_parser = endpoint)]
    endpoint: Option<String>,
}

pub async fn run(ctx: &Context, login: &Login, args: &KubeconfigArgs) -> Result<()> {
    let Some(destination) = &args.machine else {
        let site = Site::open(ctx, login, "").await?;
        let name = args.context.name_for(ctx, &site.entry)?;
        return args.context.select(ctx, &site, &name).await;
    };
    let mut site = Site::of(Machine::connect(login, destination).await?).await?;
    let name = args.context.name_for(ctx, &site.entry)?;
    let member = site.entry.facts.name.clone();
    site.record_destination(&member, Some(destination)).await?;
    args.context.select(ctx, &site, &name).await
}

/// Updates the members in the current context's cluster, and nothing else.
pub async fn update_members(ctx: &Context, site: &Site) -> Result<()> {
    let config = Kubeconfig::load_own(&ctx.flags)?;
    let name = ctx.cluster_name().await?;
    let old = config.entry("clusters", &name).unwrap_or(&Value::Null);
    let addresses = addresses(site, extension(old)["endpoint"].as_str()).await?;
    kubeconfig::update(&config.file_of("clusters", &name), |file| {
        set_addresses(named_entry(file, "clusters", &name).0, &addresses);
        Ok(())
    })
}

/// How this computer reaches a cluster.
struct Addresses {
    /// The URLs of the API.
    servers: Vec<String>,
    /// The content of [`EXTENSION`].
    ssh: Value,
}

/// An `endpoint` that the user has chosen replaces the URLs of the members.
async fn addresses(site: &Site, endpoint: Option<&str>) -> Result<Addresses> {
    let mut servers = Vec::from_iter(endpoint.map(String::from));
    let mut members = json!({});
    for member in &site.members {
        members[member.name()] = site.destination(member.name()).into();
        if endpoint.is_none() {
            servers.push(api_url(site, member).await?);
        }
    }
    Ok(Addresses { servers, ssh: json!({"members": members, "endpoint": endpoint}) })
}

/// Prefers the host to which ssh connects, because the address that a member advertises may be private.
async fn api_url(site: &Site, member: &Member) -> Result<String> {
    let advertised = &member.spec.api_url;
    if site.recorded_destination(member.name()).is_none() {
        return Ok(advertised.clone());
    }
    let host = ssh::host(site.destination(member.name())).await?;
    let port = advertised.rsplit(':').next().and_then(|port| port.parse().ok()).unwrap_or(443);
    Ok(format!("https://{}", rkube_api::uri::authority(&host, port)))
}

fn set_addresses(cluster: &mut Value, Addresses { servers, ssh }: &Addresses) {
    let mut extensions = cluster["extensions"].as_array().cloned().unwrap_or_default();
    extensions.retain(|entry| ![EXTENSION, MEMBERS_EXTENSION].contains(&text(&entry["name"])));
    extensions.push(json!({"name": MEMBERS_EXTENSION, "extension": {"servers": servers.get(1..)}}));
    extensions.push(json!({"name": EXTENSION, "extension": ssh}));
    cluster["extensions"] = extensions.into();
    cluster["server"] = json!(servers.first());
    // Every member's certificate has this name, but not the addresses that NAT adds.
    cluster["tls-server-name"] = SERVER_NAME.into();
}

impl ContextArgs {
    pub fn name_for(&self, ctx: &Context, member: &Machine) -> Result<String> {
        self.name_for_cluster(ctx, member, &member.facts.authority, member.rehearsal().is_some())
    }

    /// A rehearsal has the CA of its original, and must not take that one's entry.
    pub fn name_for_cluster(
        &self,
        ctx: &Context,
        member: &Machine,
        authority: &str,
        is_rehearsal: bool,
    ) -> Result<String> {
        let config = Kubeconfig::load_own(&ctx.flags)?;
        let machine = (member.name(), &*member.ssh.destination);
        if is_rehearsal {
            return choose_name(&config, self.name.as_deref(), machine, "", REHEARSAL);
        }
        choose_name(&config, self.name.as_deref(), machine, authority, member.name())
    }

    /// Writes the entries of this name, and makes their context the current one.
    pub async fn select(&self, ctx: &Context, site: &Site, name: &str) -> Result<()> {
        let config = Kubeconfig::load_own(&ctx.flags)?;
        let admin = site.entry.run(&["rkube", "kubeconfig"]).await?;
        let admin =
            rkube_api::yaml::parse_value(&admin).map_err(|error| Error::msg(error.to_string()))?;
        let earlier =
            config.entry("clusters", name).and_then(|old| extension(old)["endpoint"].as_str());
        let addresses = addresses(site, self.endpoint.as_deref().or(earlier)).await?;
        let path = config.file_of("clusters", name);
        kubeconfig::update(&path, |file| {
            // Only these fields are taken from the machine: others could make a client run a command.
            let (cluster, _) = named_entry(file, "clusters", name);
            cluster["certificate-authority-data"] =
                admin["clusters"][0]["cluster"]["certificate-authority-data"].clone();
            set_addresses(cluster, &addresses);
            let keys = ["client-certificate-data", "client-key-data"];
            *named_entry(file, "users", name).0 =
                Value::from_iter(keys.map(|key| (key, admin["users"][0]["user"][key].clone())));
            let (context, _) = named_entry(file, "contexts", name);
            context["cluster"] = name.into();
            context["user"] = name.into();
            Ok(())
        })?;
        kubeconfig::update(&config.file_of("current-context", ""), |file| {
            file["current-context"] = name.into();
            Ok(())
        })?;
        ctx.io.line(format!("The current context is now {name}, in {}.", path.display()));

        let flags = GlobalFlags { context: Some(name.into()), ..GlobalFlags::default() };
        let http =
            Http::connect(&Kubeconfig::load_own(&ctx.flags)?, &flags, ctx.io.clone()).await?;
        let response = tokio::time::timeout(PROBE_TIMEOUT, http.get("/version")).await;
        if !matches!(response, Ok(Ok(_))) {
            ctx.io.warn(&format!(
                "this computer cannot reach the API at {}. Open that port, or set another address with `rkubectl \
                 cluster kubeconfig --endpoint URL`",
                http.server
            ));
        }
        Ok(())
    }
}

/// An existing name is reused only if an earlier command has given it to this cluster or to this machine.
fn choose_name(
    config: &Kubeconfig,
    requested: Option<&str>,
    (member, destination): (&str, &str),
    authority: &str,
    default: &str,
) -> Result<String> {
    let cluster = |name: &str| config.entry("clusters", name).unwrap_or(&Value::Null);
    let has_machine = |name: &&str| extension(cluster(name))["members"][member] == destination;
    let has_authority = |name: &&str| {
        let known = kubeconfig::authority(cluster(name)).unwrap_or_default();
        extension(cluster(name))["members"].is_object()
            && is_same_cluster(&String::from_utf8_lossy(&known), authority)
    };
    let existing =
        Vec::from_iter(list(&config.value["clusters"]).iter().map(|entry| text(&entry["name"])));
    let of_machine = existing.iter().copied().find(has_machine);
    // A rehearsal has the same CA, so its entry must not be taken for that of the original.
    let of_cluster = existing.iter().copied().filter(|name| *name != REHEARSAL).find(has_authority);
    let name = requested.or(of_machine).or(of_cluster).unwrap_or(default);
    let is_unused = SECTIONS.iter().all(|(section, _)| config.entry(section, name).is_none());
    if is_unused || has_machine(&name) || has_authority(&name) {
        return Ok(name.into());
    }
    Err(Error::msg(format!(
        "your kubeconfig already has an entry {name}; choose another with --name"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_of_other_clusters_are_never_replaced() {
        let ours =
            json!({"extensions": [{"name": EXTENSION, "extension": {"members": {"a": "ann@a"}}}]});
        let value = json!({"clusters": [{"name": "site", "cluster": ours}], "users": [{"name": "b", "user": {}}]});
        let config = Kubeconfig { value, files: Vec::new() };
        let name = |requested, machine: (&str, &str)| {
            choose_name(&config, requested, machine, "", machine.0).ok()
        };
        assert_eq!(name(None, ("a", "ann@a")).as_deref(), Some("site"));
        assert_eq!(name(None, ("a", "other")).as_deref(), Some("a"));
        assert_eq!(name(Some("site"), ("a", "other")), None);
        assert_eq!(name(None, ("b", "b")), None);
    }
}
