//! Plans `RUN`.

use std::collections::BTreeMap;

use crate::lines::Line;
use crate::stage::State;
use crate::syntax::Command;
use crate::{Mount, Network, Root, Run, arguments, mount, path};

/// Where BuildKit mounts a here-document that is a script.
const SCRIPT_DIRECTORY: &str = "/dev/pipes";

pub(crate) fn plan(
    state: &State,
    line: &Line,
    command: &Command,
    roots: &BTreeMap<String, Root>,
) -> Result<Run, String> {
    let node = &state.settings.node;
    let options = &state.settings.options;
    let platform = state.image.platform();
    if !node.executes(&platform) {
        return Err(format!(
            "cannot execute RUN for {platform} on a {node} node, because emulation is not supported: build on a \
             matching node, or cross-compile in a stage with FROM --platform=$BUILDPLATFORM"
        ));
    }
    if let Some(mode) = line.flag("security").filter(|mode| *mode != "sandbox") {
        return Err(format!("RUN --security={mode} is not supported"));
    }
    let network = match line.flag("network").map(str::parse).transpose()? {
        None | Some(Network::Default) => options.network,
        Some(other) => other,
    };
    let mut mounts = Vec::new();
    for text in line.flag_values("mount") {
        mounts.extend(
            mount::plan(state, text, roots).map_err(|why| format!("--mount={text}: {why}"))?,
        );
    }
    let argv = match line.heredocs.as_slice() {
        [] => state.argv(command),
        [only] if only.marker == line.arguments => {
            let mut text = only.contents();
            if text.starts_with("#!") {
                let name = path::file_name(&only.name).unwrap_or_else(|| "script".into());
                let target = format!("{SCRIPT_DIRECTORY}/{name}");
                let contents = std::mem::replace(&mut text, target.clone());
                mounts.push(Mount::Script { target, contents });
            }
            state.argv(&Command::Shell(text))
        }
        // The shell reads the here-documents itself.
        all => {
            let documents = all.iter().flat_map(|heredoc| ["\n", &heredoc.body, &heredoc.name]);
            state.argv(&Command::Shell(
                [line.arguments.as_str()].into_iter().chain(documents).collect(),
            ))
        }
    };
    Ok(Run {
        argv,
        env: state.variables.copy()?,
        proxy_env: arguments::proxies(options, &state.variables),
        user: state.image.config.user.clone(),
        workdir: state.absolute("."),
        network,
        mounts,
    })
}
