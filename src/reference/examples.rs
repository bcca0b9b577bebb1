//! Parses every example in the help of `rkube` and `rkubectl`.

use super::{all_commands, full_name, rkube, rkubectl};
use crate::cli::{Cli, Command, service_config};
use clap::error::ErrorKind;
use clap::{CommandFactory, FromArgMatches};
use regex::Regex;

/// The simple commands of a shell line, split into words. Supports single quotes, `|`, `&&` and `>`.
fn simple_commands(line: &str) -> Vec<Vec<String>> {
    let word = Regex::new("(?:'[^']*'|[^ '])+").unwrap();
    let words = Vec::from_iter(word.find_iter(line).map(|word| word.as_str().replace('\'', "")));
    words.split(|word| ["|", "&&", ">"].contains(&word.as_str())).map(Vec::from).collect()
}

fn without_environment(command: clap::Command) -> clap::Command {
    command.mut_args(|arg| arg.env(None)).mut_subcommands(without_environment)
}

fn parse_rkube(words: &[String]) -> anyhow::Result<()> {
    let matches = match without_environment(Cli::command()).try_get_matches_from(words) {
        Err(error) if error.kind() == ErrorKind::DisplayHelp => return Ok(()),
        matches => matches?,
    };
    if let Command::Install(args) = Cli::from_arg_matches(&matches)?.command {
        service_config::parse(args.role, "", &args.flags)?;
    }
    Ok(())
}

fn parse_rkubectl(words: &[String]) -> anyhow::Result<()> {
    rkube_kubectl::cli::parse(words.iter().map(Into::into))?;
    Ok(())
}

#[test]
fn every_example_parses_and_uses_its_command() {
    type Parse = fn(&[String]) -> anyhow::Result<()>;
    for (root, parse) in [(rkube(), parse_rkube as Parse), (rkubectl(), parse_rkubectl)] {
        let mut parsed = 0;
        for command in all_commands(&root) {
            let text = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            let lines = text.strip_prefix("Examples:").unwrap_or_default().lines().map(str::trim);
            for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
                let name = full_name(command);
                assert!(line.contains(name), "this example does not use `{name}`: {line}");
                for words in simple_commands(line).iter().filter(|w| w[0] == root.get_name()) {
                    parse(words).unwrap_or_else(|error| panic!("{line}\n{error}"));
                    parsed += 1;
                }
            }
        }
        assert!(parsed > 30, "found only {parsed} examples for {}", root.get_name());
    }
}

/// Usage errors of such commands end with "See '… -h' for help and examples".
#[test]
fn rkubectl_commands_that_require_a_name_have_examples() {
    for command in all_commands(&rkubectl()) {
        let required = command.get_positionals().filter(|arg| arg.is_required_set());
        if required.map(|arg| arg.get_id()).eq(["name"]) {
            let help = command.clone().render_help().to_string();
            assert!(help.contains("\nExamples:\n"), "{} has no examples", full_name(command));
        }
    }
}
