//! The groups of commands in `rkube --help`, and the hints for commands of rkubectl and Docker.

use clap::Command;
use clap::error::ErrorKind;
use rkube_kubectl::cli::{equivalents, from_command, groups};
use std::ffi::OsString;

const GROUPS: [(&str, &str); 5] = [
    ("Run a cluster", "up server agent hollow"),
    ("Manage this machine", "doctor install upgrade stop uninstall cleanup"),
    ("Administer the cluster", "token member node kubeconfig image rotate"),
    ("Back up the cluster", "backup snapshot"),
    ("Other commands", "completion"),
];

pub fn group_commands(root: Command) -> Command {
    groups::apply(root, &GROUPS)
}

/// The text of a usage error, if the command line is meant for rkubectl or Docker.
pub fn explain(error: &clap::Error, root: &Command, args: &[OsString]) -> Option<String> {
    let args = Vec::from_iter(args.iter().map(|arg| arg.to_string_lossy().into_owned()));
    let words = from_command(root, &args);
    let hint = match error.kind() {
        ErrorKind::InvalidSubcommand if root.find_subcommand(words.first()?).is_none() => {
            equivalents::of_unknown_command(words)
        }
        ErrorKind::InvalidSubcommand | ErrorKind::UnknownArgument => {
            equivalents::of_misused_command(words)
        }
        _ => None,
    };
    Some(format!("{}\n\n{}", error.to_string().lines().next()?, hint?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Cli;
    use clap::CommandFactory;
    use std::collections::BTreeSet;

    fn explained(line: &str) -> Option<String> {
        let args = Vec::from_iter(line.split(' ').map(OsString::from));
        let error = Cli::command().try_get_matches_from(&args).unwrap_err();
        explain(&error, &Cli::command(), &args)
    }

    #[test]
    fn commands_of_rkubectl_and_docker_name_their_equivalents() {
        assert_eq!(
            explained("rkube compose up -d").unwrap(),
            "error: unrecognized subcommand 'compose'\n\nDid you mean this?\n\trkubectl compose up"
        );
        for (line, meant) in [
            ("rkube --log debug get pods", "\trkubectl get pods"),
            ("rkube logs -f web", "\trkubectl logs\n\trkubectl docker logs"),
            ("rkube image prune", "\trkubectl docker image prune"),
            ("rkube images", "\trkubectl docker images\n\trkube image list"),
            ("rkube stop web", "\trkubectl docker stop"),
            ("rkube up -d", "\trkubectl compose up"),
        ] {
            assert!(explained(line).unwrap().ends_with(meant), "{line}");
        }
        for line in ["rkube sever", "rkube token get", "rkube up --nope", "rkube --help"] {
            assert_eq!(explained(line), None, "{line}");
        }
    }

    #[test]
    fn each_command_is_in_a_group_and_known_to_rkubectl() {
        let mut root = group_commands(Cli::command());
        let visible = root.get_subcommands().filter(|command| !command.is_hide_set());
        let defined = BTreeSet::from_iter(visible.map(Command::get_name));
        assert_eq!(
            BTreeSet::from_iter(GROUPS.iter().flat_map(|(_, names)| names.split(' '))),
            defined
        );
        let known = equivalents::OF_RKUBE.split(' ').chain(["completion"]);
        assert_eq!(BTreeSet::from_iter(known), defined);
        let help = root.render_help().to_string();
        for part in ["rkubectl", "\nRun a cluster:\n  up ", "--log-format", "Examples:"] {
            assert!(help.contains(part), "no {part:?} in:\n{help}");
        }
    }
}
