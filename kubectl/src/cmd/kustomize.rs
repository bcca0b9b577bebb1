//! `kustomize`: prints the output of a kustomization.

use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::kustomize::{Restrictor, build_with};
use rkube_cli::printers::yaml;
use serde_json::Value;
use std::path::Path;

/// Build a kustomization target from a directory.
#[derive(clap::Args, Debug)]
pub struct KustomizeArgs {
    /// Directory with the kustomization; defaults to the current directory
    #[arg(value_name = "DIR")]
    dir: Option<String>,
    /// File to write the output to
    #[arg(long, short = 'o', default_value = "", hide_default_value = true)]
    output: String,
    /// File access policy; LoadRestrictionsNone lets kustomizations read files outside their
    /// directories
    #[arg(long, default_value = "LoadRestrictionsRootOnly")]
    load_restrictor: String,
    /// Ignored; accepted for compatibility with kubectl: Helm charts are not rendered
    #[arg(long)]
    enable_helm: bool,
    /// Ignored; accepted for compatibility with kubectl: no plugins are run
    #[arg(long)]
    enable_alpha_plugins: bool,
    /// Ignored; accepted for compatibility with kubectl: only plugins and Helm would use these
    /// flags
    #[command(flatten)]
    unused: UnusedFlags,
}

/// Flags for KRM functions and Helm charts, which this builder does not run.
#[derive(clap::Args, Debug)]
struct UnusedFlags {
    /// Ignored; accepted for compatibility with kubectl
    #[arg(long, hide = true)]
    as_current_user: bool,
    /// Ignored; accepted for compatibility with kubectl
    #[arg(long, short = 'e', hide = true)]
    env: Vec<String>,
    /// Ignored; accepted for compatibility with kubectl
    #[arg(long, hide = true)]
    helm_api_versions: Vec<String>,
    /// Ignored; accepted for compatibility with kubectl
    #[arg(long, hide = true, default_value = "helm")]
    helm_command: String,
    /// Ignored; accepted for compatibility with kubectl
    #[arg(long, hide = true)]
    helm_debug: bool,
    /// Ignored; accepted for compatibility with kubectl
    #[arg(long, hide = true)]
    helm_kube_version: Option<String>,
    /// Ignored; accepted for compatibility with kubectl
    #[arg(long, hide = true)]
    mount: Vec<String>,
    /// Ignored; accepted for compatibility with kubectl
    #[arg(long, hide = true)]
    network: bool,
    /// Ignored; accepted for compatibility with kubectl
    #[arg(long, hide = true, default_value = "bridge")]
    network_name: String,
}

pub fn run(ctx: &Context, args: &KustomizeArgs) -> Result<()> {
    if args.enable_helm || args.enable_alpha_plugins {
        return Err(Error::msg("rkubectl kustomize does not support Helm charts or plugins"));
    }
    let restrictor = match args.load_restrictor.as_str() {
        "LoadRestrictionsRootOnly" | "rootOnly" => Restrictor::RootOnly,
        "LoadRestrictionsNone" | "none" => Restrictor::None,
        other => {
            return Err(Error::msg(format!(
                "illegal flag value --load-restrictor {other}; legal values: [LoadRestrictionsRootOnly LoadRestrictionsNone]"
            )));
        }
    };
    let dir = args.dir.as_deref().unwrap_or(".");
    let mut warnings = Vec::new();
    let built = build_with(Path::new(dir), restrictor, &mut warnings);
    warnings.iter().for_each(|w| ctx.io.note(w));
    let text = documents(&built.map_err(Error::msg)?);
    match args.output.as_str() {
        "" => ctx.io.print_raw(text),
        file if Path::new(file).is_dir() => {
            std::fs::write(Path::new(file).join("kustomization_output.yaml"), text)?
        }
        file => std::fs::write(file, text)?,
    }
    Ok(())
}

fn documents(objects: &[Value]) -> String {
    objects.iter().map(yaml::to_string).collect::<Vec<_>>().join("---\n")
}
