//! Build arguments: the predefined ones, those declared before the first stage, and proxy settings.

use crate::expand::{UNKNOWN, Variables};
use crate::syntax::{Definition, Kind};
use crate::{Dockerfile, Error, Options, Platform};

/// Arguments that reach `RUN` without an `ARG`, in upper and in lower case.
const PROXY_NAMES: [&str; 5] = ["HTTP_PROXY", "HTTPS_PROXY", "FTP_PROXY", "NO_PROXY", "ALL_PROXY"];

/// The variables that `FROM` can use and that a stage can import with `ARG NAME`.
pub(crate) fn globals(
    dockerfile: &Dockerfile,
    options: &Options,
    target: &Definition,
    platform: &Platform,
    node: &Platform,
) -> Result<Variables, Error> {
    let given = &options.build_args;
    if let Some((name, _)) = given.iter().find(|(_, value)| value.contains(UNKNOWN)) {
        let message = format!("the build argument {name:?} contains a NUL character");
        return Err(Error::in_file(&dockerfile.name, message));
    }
    let mut globals = Variables::default();
    let mut define =
        |name: &str, value: &str| globals.set(name, given.get(name).map_or(value, |v| v));
    for (prefix, platform) in [("BUILD", node), ("TARGET", platform)] {
        define(&format!("{prefix}PLATFORM"), &platform.to_string());
        define(&format!("{prefix}OS"), &platform.os);
        define(&format!("{prefix}OSVERSION"), "");
        define(&format!("{prefix}ARCH"), &platform.architecture);
        define(&format!("{prefix}VARIANT"), &platform.variant);
    }
    define("TARGETSTAGE", target.name.as_deref().unwrap_or("default"));
    for instruction in &dockerfile.preamble {
        let error = |why| Error::at(&dockerfile.name, instruction.line.number, why);
        instruction.line.check_flags().map_err(error)?;
        let Kind::Arg(declarations) = &instruction.kind else { continue };
        for (name, default) in declarations {
            let value = match (given.get(name), default) {
                (Some(value), _) => value.clone(),
                (None, Some(default)) => {
                    globals.expand(default, dockerfile.escape).map_err(error)?
                }
                (None, None) => continue,
            };
            globals.declare(name, &value).map_err(error)?;
        }
    }
    Ok(globals)
}

/// The proxy variables of a `RUN`, other than those that the stage defines itself.
pub(crate) fn proxies(options: &Options, defined: &Variables) -> Vec<(String, String)> {
    let mut proxies = Variables::default();
    for (name, value) in options.build_args.iter().filter(|(name, _)| is_proxy(name)) {
        proxies.set(&name.to_uppercase(), value);
        proxies.set(&name.to_lowercase(), value);
    }
    proxies.values.retain(|(name, _)| defined.get(name).is_none());
    proxies.values
}

fn is_proxy(name: &str) -> bool {
    PROXY_NAMES.iter().any(|proxy| proxy.eq_ignore_ascii_case(name))
}

/// A warning for each build argument that no `ARG` declares.
pub(crate) fn unused(dockerfile: &Dockerfile, options: &Options) -> Vec<String> {
    let in_stages = dockerfile.stages.iter().flat_map(|stage| &stage.instructions);
    let declarations =
        dockerfile.preamble.iter().chain(in_stages).flat_map(|one| match &one.kind {
            Kind::Arg(declarations) => declarations.as_slice(),
            _ => &[],
        });
    let declared = Vec::from_iter(declarations.map(|(name, _)| name));
    let is_predefined = |name: &str| {
        let suffix = name.strip_prefix("BUILD").or(name.strip_prefix("TARGET"));
        matches!(suffix, Some("PLATFORM" | "OS" | "OSVERSION" | "ARCH" | "VARIANT" | "STAGE"))
    };
    let unused = options.build_args.keys();
    let unused =
        unused.filter(|name| !declared.contains(name) && !is_proxy(name) && !is_predefined(name));
    unused
        .map(|name| format!("{}: no ARG declares the build argument {name:?}", dockerfile.name))
        .collect()
}
