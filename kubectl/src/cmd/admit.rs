//! `admit`: lets another namespace use a host or a network. [`rkube_api::extensions::ownership`] describes what is stored.

use rkube_api::extensions::docker::is_host_name;
use rkube_api::extensions::names::label_value;
use rkube_api::extensions::ownership::{ADMISSIONS, Claim, admitted};
use rkube_api::kinds::CONFIG_MAP;
use rkube_api::object::text;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result, found};
use serde_json::json;
use std::collections::BTreeSet;

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Shared {
    /// A host of Ingresses, Gateways and Compose's routes
    Host,
    /// A network of Compose or Docker that has a `name`
    Network,
}

#[derive(clap::Args, Debug)]
pub struct AdmitArgs {
    /// What to share
    kind: Shared,
    /// Name of the network, or the host, which may be a wildcard
    name: String,
    /// Namespaces that may use it
    #[arg(required = true, value_name = "NAMESPACE", value_parser = namespace_name)]
    admitted: Vec<String>,
}

fn namespace_name(text: &str) -> Result<String, &'static str> {
    (label_value(text) == text).then(|| text.into()).ok_or("expected the name of a namespace")
}

fn claim(args: &AdmitArgs) -> Result<Claim> {
    let name = &args.name;
    let domain = name.strip_prefix("*.").unwrap_or(name);
    match args.kind {
        Shared::Network => Ok(Claim::network(name)),
        Shared::Host if name.is_empty() || is_host_name(domain) && !domain.contains('_') => {
            Ok(Claim::Host(name.to_ascii_lowercase()))
        }
        Shared::Host => Err(Error::msg(format!(
            "{name:?} is not a host; give it without a scheme, a port or a path"
        ))),
    }
}

pub async fn run(ctx: &Context, args: &AdmitArgs) -> Result<()> {
    let claim = claim(args)?;
    let http = ctx.http().await?;
    let owner = ctx.namespace().await?;
    let path = CONFIG_MAP.path(&owner, ADMISSIONS);
    let stored = found(http.get(&path).await)?;
    let mut map = stored
        .clone()
        .unwrap_or_else(|| CONFIG_MAP.typed(json!({"metadata": {"name": ADMISSIONS}})));
    let value = &mut map["data"][claim.key()];
    let all =
        BTreeSet::from_iter(admitted(text(value)).chain(args.admitted.iter().map(String::as_str)));
    let all = Vec::from_iter(all).join(", ");
    *value = all.as_str().into();
    match stored {
        Some(_) => http.put(&path, &map).await?,
        None => http.post(&CONFIG_MAP.collection(&owner), &map).await?,
    };
    ctx.io.line(format!("{claim} of the namespace {owner} admits {all}"));
    Ok(())
}
