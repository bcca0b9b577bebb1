//! Collects completion candidates from the command definitions, the kubeconfig and the server.

use super::line::Line;
use super::wanted::Wanted;
use crate::cmd::set::common::pod_spec;
use clap::builder::StyledStr;
use rkube_api::meta::ACCEPT_METADATA;
use rkube_api::object::{list, text};
use rkube_cli::context::Context;
use rkube_cli::error::Result;
use rkube_cli::{discovery, pods, resource};
use serde_json::json;

/// A completion candidate.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct Candidate {
    pub word: String,
    pub help: String,
}

/// All candidates of a source, not yet filtered by the word at the cursor.
pub async fn of(ctx: &Context, line: &Line<'_>, wanted: &Wanted<'_>) -> Result<Vec<Candidate>> {
    Ok(match *wanted {
        Wanted::Files => Vec::new(),
        Wanted::Verbs => {
            let verbs = line.command.get_subcommands().filter(|verb| !verb.is_hide_set());
            verbs.map(|verb| described(verb.get_name(), verb.get_about())).collect()
        }
        Wanted::Flags => {
            let flags = line.command.get_arguments().filter(|flag| !flag.is_hide_set());
            flags.flat_map(spellings).collect()
        }
        Wanted::Values => {
            let values = line.open_flag.into_iter().flat_map(clap::Arg::get_possible_values);
            values.map(|value| described(value.get_name(), value.get_help())).collect()
        }
        Wanted::Words(words) => words.iter().map(|word| described(word, None)).collect(),
        Wanted::Entries(section) => {
            let entries = list(&ctx.kubeconfig().await?.value[section]);
            entries.iter().map(|entry| described(text(&entry["name"]), None)).collect()
        }
        Wanted::Services => {
            let mut services = rkube_compose_cli::service_names(line.flag("file"));
            services.retain(|name| line.open_flag.is_some() || !line.args.contains(&name.as_str()));
            between("", &services, "")
        }
        Wanted::Kinds { before, after } => between(before, &kinds(ctx).await, after),
        Wanted::Names { kind, before, after } => {
            let everywhere = line.flag("all-namespaces") == Some("true");
            let mut found = between(before, &names(ctx, kind, everywhere).await?, after);
            if line.open_flag.is_none() {
                // Skip objects that are already on the command line.
                found.retain(|name| !line.args.contains(&name.word.as_str()));
            }
            found
        }
        Wanted::Containers { kind, name, after } => {
            between("", &containers(ctx, kind, name).await?, after)
        }
    })
}

fn described(word: &str, help: Option<&StyledStr>) -> Candidate {
    let help = help.map(ToString::to_string).unwrap_or_default();
    Candidate { word: word.into(), help: help.lines().next().unwrap_or("").into() }
}

fn between(before: &str, words: &[String], after: &str) -> Vec<Candidate> {
    words.iter().map(|word| described(&format!("{before}{word}{after}"), None)).collect()
}

fn spellings(flag: &clap::Arg) -> impl Iterator<Item = Candidate> {
    let long = flag.get_long().map(|name| format!("--{name}"));
    let short = flag.get_short().map(|letter| format!("-{letter}"));
    long.into_iter().chain(short).map(|word| described(&word, flag.get_help()))
}

/// The server's kinds, or the built-in ones if it is unreachable.
async fn kinds(ctx: &Context) -> Vec<String> {
    let resources =
        ctx.resources().await.map_or_else(|_| discovery::well_known().collect(), Vec::from);
    resources.iter().filter(|r| r.verbs.iter().any(|v| v == "get")).map(|r| r.qualified()).collect()
}

async fn names(ctx: &Context, kind: &str, everywhere: bool) -> Result<Vec<String>> {
    let namespace = ctx.namespace().await?;
    let path = ctx.resource(kind).await?.collection((!everywhere).then_some(&namespace));
    // Completion needs only metadata: no specs, and no Secret data.
    let objects = ctx.http().await?.get_as(&path, ACCEPT_METADATA).await?;
    Ok(list(&objects["items"]).iter().map(|o| text(&o["metadata"]["name"]).into()).collect())
}

/// The containers of a pod or of a workload's template.
async fn containers(ctx: &Context, kind: &str, name: &str) -> Result<Vec<String>> {
    let info = resource::bare(ctx, ctx.resource(kind).await?, name).await?;
    let mut object = ctx.http().await?.get(&info.path()).await?;
    Ok(pods::containers(&json!({"spec": pod_spec(&mut object)}), true))
}
