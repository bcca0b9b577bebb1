//! `config`: shows and edits the kubeconfig.

mod set;

use base64::Engine;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::kubeconfig::{Kubeconfig, SECTIONS, named_entry, update};
use rkube_cli::printers::tabwriter::{TABLE, align};
use rkube_cli::printers::{OutputFlags, yaml};
use serde_json::{Value, json};
use set::CredentialFlags;

/// Modify kubeconfig files.
#[derive(clap::Args, Debug)]
pub struct ConfigArgs {
    #[command(subcommand)]
    sub: Sub,
}

#[derive(clap::Subcommand, Debug)]
enum Sub {
    /// Show the merged kubeconfig
    View {
        /// Include certificate data, keys and tokens
        #[arg(long)]
        raw: bool,
        /// Show only the entries that the current context uses
        #[arg(long)]
        minify: bool,
        /// Embed the contents of referenced files
        #[arg(long)]
        flatten: bool,
        /// Ignored; accepted for compatibility with kubectl: the files are always merged
        #[arg(long, hide = true, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
        merge: Option<bool>,
        #[command(flatten)]
        output: OutputFlags,
    },
    /// Set an individual value: current-context, or SECTION.NAME.FIELD
    Set {
        /// Property, as current-context or SECTION.NAME.FIELD
        property: String,
        /// New value
        value: String,
        /// Take the value of a bytes field literally instead of decoding base64
        #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
        set_raw_bytes: Option<bool>,
    },
    /// Unset an individual value: current-context, or SECTION.NAME.FIELD
    Unset {
        /// Property, as current-context or SECTION.NAME.FIELD
        property: String,
    },
    /// Describe one or many contexts
    GetContexts {
        /// Name of the context to show; defaults to all
        name: Option<String>,
        /// Output format: name prints only the names
        #[arg(long, short = 'o', default_value = "", hide_default_value = true)]
        output: String,
        /// Omit the column headers
        #[arg(long)]
        no_headers: bool,
    },
    /// Display the current context
    CurrentContext,
    /// Set the current context
    #[command(alias = "use")]
    #[command(after_help = "Examples:
  # Switch to the context staging
  rkubectl config use-context staging")]
    UseContext {
        /// Name of the context
        name: String,
    },
    /// Set a context's entry; takes --cluster, --user and --namespace
    SetContext {
        /// Name of the context
        name: Option<String>,
        /// Modify the current context
        #[arg(long)]
        current: bool,
    },
    /// Set a cluster's entry; takes --server, --certificate-authority, --tls-server-name and
    /// --insecure-skip-tls-verify
    #[command(after_help = "Examples:
  # Add a cluster
  rkubectl config set-cluster staging --server=https://10.0.0.1:6443")]
    SetCluster {
        /// Name of the cluster
        name: String,
        /// Embed the CA certificate instead of storing its path
        #[arg(long)]
        embed_certs: bool,
        /// URL of the proxy for connections to this cluster
        #[arg(long)]
        proxy_url: Option<String>,
    },
    /// Set a user's entry; takes --token, --username, --password, --client-certificate and
    /// --client-key, or a credential plugin
    #[command(after_help = "Examples:
  # Add a user with a client certificate
  rkubectl config set-credentials alice --client-certificate=a.crt --client-key=a.key")]
    SetCredentials {
        /// Name of the user
        name: String,
        /// Embed the certificate and key instead of storing their paths
        #[arg(long)]
        embed_certs: bool,
        #[command(flatten)]
        more: Box<CredentialFlags>,
    },
    /// Delete a context
    #[command(after_help = "Examples:
  # Remove the context staging
  rkubectl config delete-context staging")]
    DeleteContext {
        /// Name of the context
        name: String,
    },
    /// Delete a cluster
    #[command(after_help = "Examples:
  # Remove the cluster staging
  rkubectl config delete-cluster staging")]
    DeleteCluster {
        /// Name of the cluster
        name: String,
    },
    /// Delete a user
    #[command(after_help = "Examples:
  # Remove the user alice
  rkubectl config delete-user alice")]
    DeleteUser {
        /// Name of the user
        name: String,
    },
    /// Rename a context
    RenameContext {
        /// Current name of the context
        from: String,
        /// New name
        to: String,
    },
    /// Display the clusters
    GetClusters,
    /// Display the users
    GetUsers,
}

pub async fn run(ctx: &Context, args: &ConfigArgs) -> Result<()> {
    match &args.sub {
        Sub::SetContext { .. } | Sub::SetCluster { .. } | Sub::SetCredentials { .. } => {
            return set(ctx, &args.sub);
        }
        Sub::Set { property, value, set_raw_bytes } => {
            return set::set(ctx, property, value, *set_raw_bytes == Some(true));
        }
        Sub::Unset { property } => return set::unset(ctx, property),
        _ => {}
    }
    let config = Kubeconfig::load(&ctx.flags)?;
    match &args.sub {
        Sub::View { raw, minify, flatten, output, .. } => {
            view(ctx, &config, *raw, *minify, *flatten, output)
        }
        Sub::GetContexts { name, output, no_headers } => {
            contexts(ctx, &config, name.as_deref(), output, *no_headers)
        }
        Sub::CurrentContext => match config.context_name(&ctx.flags) {
            name if name.is_empty() => Err(Error::msg("current-context is not set")),
            name => {
                ctx.io.line(name);
                Ok(())
            }
        },
        Sub::UseContext { name } => use_context(ctx, &config, name),
        Sub::DeleteContext { name } => delete(ctx, &config, "contexts", name),
        Sub::DeleteCluster { name } => delete(ctx, &config, "clusters", name),
        Sub::DeleteUser { name } => delete(ctx, &config, "users", name),
        Sub::RenameContext { from, to } => rename(ctx, &config, from, to),
        Sub::GetClusters => names(ctx, &config, "clusters"),
        Sub::GetUsers => names(ctx, &config, "users"),
        _ => Ok(()),
    }
}

fn view(
    ctx: &Context,
    config: &Kubeconfig,
    raw: bool,
    minify: bool,
    flatten: bool,
    output: &OutputFlags,
) -> Result<()> {
    let mut value = config.value.clone();
    if minify {
        self::minify(&mut value, &config.context_name(&ctx.flags))?;
    }
    if flatten {
        self::flatten(&mut value)?;
    }
    if !raw {
        redact(&mut value);
    }
    as_typed(&mut value);
    let format = output.format(true)?;
    match format.render(&value, "")? {
        Some(text) => ctx.io.print_raw(text),
        None => ctx.io.print_raw(yaml::to_string(&value)),
    }
    Ok(())
}

/// Matches kubectl's serialization: an empty list becomes null, and a context always has `cluster` and `user`.
fn as_typed(value: &mut Value) {
    for (section, _) in SECTIONS {
        if value[section].as_array().is_some_and(Vec::is_empty) {
            value[section] = Value::Null;
        }
    }
    for entry in value["contexts"].as_array_mut().into_iter().flatten() {
        for key in ["cluster", "user"] {
            if entry["context"][key].is_null() {
                entry["context"][key] = "".into();
            }
        }
    }
}

fn minify(value: &mut Value, context: &str) -> Result<()> {
    let found =
        value["contexts"].as_array().into_iter().flatten().find(|c| c["name"] == context).cloned();
    let Some(found) = found else {
        return Err(Error::msg(
            "cannot locate context: current-context must exist in order to minify",
        ));
    };
    let keep = [
        ("contexts", context.to_owned()),
        ("clusters", found["context"]["cluster"].as_str().unwrap_or("").to_owned()),
        ("users", found["context"]["user"].as_str().unwrap_or("").to_owned()),
    ];
    for (section, name) in keep {
        if let Some(list) = value[section].as_array_mut() {
            list.retain(|e| e["name"] == name.as_str());
        }
    }
    value["current-context"] = context.into();
    Ok(())
}

fn each_entry(
    value: &mut Value,
    mut f: impl FnMut(&mut serde_json::Map<String, Value>) -> Result<()>,
) -> Result<()> {
    for (section, key) in SECTIONS {
        for entry in value[section].as_array_mut().into_iter().flatten() {
            if let Some(map) = entry.get_mut(key).and_then(Value::as_object_mut) {
                f(map)?;
            }
        }
    }
    Ok(())
}

fn flatten(value: &mut Value) -> Result<()> {
    each_entry(value, |map| {
        for name in ["certificate-authority", "client-certificate", "client-key"] {
            if let Some(Value::String(file)) = map.remove(name) {
                map.insert(format!("{name}-data"), embedded(&file)?.into());
            }
        }
        Ok(())
    })
}

fn embedded(file: &str) -> Result<String> {
    let bytes = rkube_process::input::read(file)
        .map_err(|e| Error::msg(format!("could not read {file}: {e}")))?;
    Ok(base64::engine::general_purpose::STANDARD.encode(bytes))
}

fn redact(value: &mut Value) {
    let _ = each_entry(value, |map| {
        for (key, value) in map.iter_mut() {
            match key.as_str() {
                "certificate-authority-data" | "client-certificate-data" | "client-key-data" => {
                    *value = "DATA+OMITTED".into();
                }
                "token" | "password" => *value = "REDACTED".into(),
                _ => {}
            }
        }
        Ok(())
    });
}

fn contexts(
    ctx: &Context,
    config: &Kubeconfig,
    name: Option<&str>,
    output: &str,
    no_headers: bool,
) -> Result<()> {
    let current = config.context_name(&ctx.flags);
    let contexts: Vec<&Value> = config.value["contexts"].as_array().into_iter().flatten().collect();
    let mut contexts: Vec<&Value> =
        contexts.into_iter().filter(|c| name.is_none_or(|n| c["name"] == n)).collect();
    contexts.sort_by_key(|c| c["name"].as_str().unwrap_or(""));
    if let Some(name) = name
        && contexts.is_empty()
    {
        return Err(Error::msg(format!("context {name} not found")));
    }
    if output == "name" {
        contexts.iter().for_each(|c| ctx.io.line(c["name"].as_str().unwrap_or("")));
        return Ok(());
    }
    let mut table = String::new();
    if !no_headers {
        table.push_str("CURRENT\tNAME\tCLUSTER\tAUTHINFO\tNAMESPACE\n");
    }
    for c in contexts {
        let text = |key: &str| c["context"][key].as_str().unwrap_or("").to_owned();
        let name = c["name"].as_str().unwrap_or("");
        let mark = if name == current { "*" } else { "" };
        table.push_str(&format!(
            "{mark}\t{name}\t{}\t{}\t{}\n",
            text("cluster"),
            text("user"),
            text("namespace")
        ));
    }
    ctx.io.print(align(&table, TABLE));
    Ok(())
}

fn use_context(ctx: &Context, config: &Kubeconfig, name: &str) -> Result<()> {
    if config.entry("contexts", name).is_none() {
        return Err(Error::msg(format!("no context exists with the name: {name:?}")));
    }
    let file = config.file_of("current-context", "");
    update(&file, |value| {
        value["current-context"] = name.into();
        Ok(())
    })?;
    ctx.io.line(format!("Switched to context {name:?}."));
    Ok(())
}

fn set(ctx: &Context, sub: &Sub) -> Result<()> {
    let flags = &ctx.flags;
    let config = set::load(ctx)?;
    let (section, name, fields) = match sub {
        Sub::SetContext { name, current } => {
            let name = match (name, current) {
                (Some(name), false) => name.clone(),
                (None, true) => config.context_name(flags),
                _ => {
                    return Err(Error::msg(
                        "you must specify a non-empty context name or --current",
                    ));
                }
            };
            let fields = [
                ("cluster", &flags.cluster),
                ("user", &flags.user),
                ("namespace", &flags.namespace),
            ];
            ("contexts", name, given(&fields))
        }
        Sub::SetCluster { name, embed_certs, proxy_url } => {
            let fields = [
                ("server", &flags.server),
                ("tls-server-name", &flags.tls_server_name),
                ("proxy-url", proxy_url),
            ];
            let mut fields = given(&fields);
            fields.extend(file_field(
                "certificate-authority",
                &flags.certificate_authority,
                *embed_certs,
            )?);
            if flags.insecure_skip_tls_verify {
                fields.push(("insecure-skip-tls-verify".into(), true.into()));
            }
            ("clusters", name.clone(), fields)
        }
        Sub::SetCredentials { name, embed_certs, more } => {
            more.check()?;
            let fields = [
                ("token", &flags.token),
                ("username", &flags.username),
                ("password", &flags.password),
            ];
            let mut fields = given(&fields);
            fields.extend(file_field(
                "client-certificate",
                &flags.client_certificate,
                *embed_certs,
            )?);
            fields.extend(file_field("client-key", &flags.client_key, *embed_certs)?);
            ("users", name.clone(), fields)
        }
        _ => return Ok(()),
    };
    if name.is_empty() {
        return Err(Error::msg("you must specify a non-empty name"));
    }
    let mut created = false;
    update(&config.file_of(section, &name), |value| {
        let (entry, new) = named_entry(value, section, &name);
        created = new;
        for (key, value) in fields {
            entry[key] = value;
        }
        if let Sub::SetCredentials { more, .. } = sub {
            more.write(entry);
        }
        Ok(())
    })?;
    let done = match (section, created) {
        ("contexts", true) => format!("Context {name:?} created."),
        ("contexts", false) => format!("Context {name:?} modified."),
        ("clusters", _) => format!("Cluster {name:?} set."),
        _ => format!("User {name:?} set."),
    };
    ctx.io.line(done);
    Ok(())
}

fn given(fields: &[(&str, &Option<String>)]) -> Vec<(String, Value)> {
    fields.iter().filter_map(|(k, v)| Some(((*k).to_owned(), json!((*v).as_ref()?)))).collect()
}

fn file_field(name: &str, file: &Option<String>, embed: bool) -> Result<Option<(String, Value)>> {
    let Some(file) = file else { return Ok(None) };
    if embed {
        return Ok(Some((format!("{name}-data"), embedded(file)?.into())));
    }
    let path = std::path::absolute(file)?;
    Ok(Some((name.to_owned(), path.to_string_lossy().into_owned().into())))
}

fn delete(ctx: &Context, config: &Kubeconfig, section: &str, name: &str) -> Result<()> {
    let what = section.trim_end_matches('s');
    let file = config.file_of(section, name);
    if config.entry(section, name).is_none() {
        return Err(Error::msg(format!("cannot delete {what} {name}, not in {}", file.display())));
    }
    if section == "contexts" && config.context_name(&ctx.flags) == name {
        ctx.io.note("warning: this removed your active context, use \"rkubectl config use-context\" to select a different one");
    }
    update(&file, |value| {
        if let Some(list) = value[section].as_array_mut() {
            list.retain(|e| e["name"] != name);
        }
        Ok(())
    })?;
    ctx.io.line(format!("deleted {what} {name} from {}", file.display()));
    Ok(())
}

fn rename(ctx: &Context, config: &Kubeconfig, from: &str, to: &str) -> Result<()> {
    let file = config.file_of("contexts", from);
    if config.entry("contexts", from).is_none() {
        return Err(Error::msg(format!(
            "cannot rename the context {from:?}, it's not in {}",
            file.display()
        )));
    }
    if config.entry("contexts", to).is_some() {
        return Err(Error::msg(format!(
            "cannot rename the context {from:?}, the context {to:?} already exists in {}",
            file.display()
        )));
    }
    update(&file, |value| {
        for entry in value["contexts"].as_array_mut().into_iter().flatten() {
            if entry["name"] == from {
                entry["name"] = to.into();
            }
        }
        if value["current-context"] == from {
            value["current-context"] = to.into();
        }
        Ok(())
    })?;
    ctx.io.line(format!("Context {from:?} renamed to {to:?}."));
    Ok(())
}

fn names(ctx: &Context, config: &Kubeconfig, section: &str) -> Result<()> {
    ctx.io.line("NAME");
    for entry in config.value[section].as_array().into_iter().flatten() {
        ctx.io.line(entry["name"].as_str().unwrap_or(""));
    }
    Ok(())
}
