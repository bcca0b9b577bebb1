//! The groups in which `--help` lists the commands.

use clap::Command;
use std::fmt::Write;

pub(super) const OF_RKUBECTL: [(&str, &str); 9] = [
    (
        "Commands that kubectl lacks",
        "compose docker build builder why plan history undo volume console",
    ),
    ("Operate a cluster", "cluster user admit notify"),
    ("View objects", "get describe events top wait explain"),
    ("Change objects", "apply diff create edit patch replace delete label annotate set kustomize"),
    ("Run applications", "run expose scale autoscale rollout"),
    ("Work with containers", "logs exec attach port-forward cp debug"),
    ("Manage nodes", "cordon uncordon drain taint"),
    ("Access the cluster", "config auth certificate proxy cluster-info api-resources api-versions"),
    ("Other commands", "version completion plugin options"),
];

/// Replaces clap's single list of commands. A group has a heading, and names that spaces separate.
pub fn apply(root: Command, groups: &[(&str, &str)]) -> Command {
    let mut template = String::from("{about}\n\n{usage-heading} {usage}\n");
    for (heading, names) in groups {
        _ = writeln!(template, "\n{heading}:");
        for name in names.split(' ') {
            let about = root.find_subcommand(name).and_then(Command::get_about);
            _ = writeln!(template, "  {name:15}{}", about.cloned().unwrap_or_default());
        }
    }
    root.help_template(template + "\nGlobal options:\n{options}{after-help}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_is_in_one_group() {
        let mut root = crate::cli::command();
        let mut listed = Vec::from_iter(OF_RKUBECTL.iter().flat_map(|(_, names)| names.split(' ')));
        let mut defined = Vec::from_iter(root.get_subcommands().map(Command::get_name));
        listed.sort_unstable();
        defined.sort_unstable();
        assert_eq!(listed, defined);
        let help = root.render_help().to_string();
        assert!(
            help.contains("Manage nodes:\n  cordon         Mark node as unschedulable\n"),
            "{help}"
        );
        assert!(help.contains("--kubeconfig"), "{help}");
    }
}
