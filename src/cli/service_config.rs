//! Generates the service's configuration file: every flag with its help text, commented out unless
//! it is set.

use super::{Cli, Command, ServerArgs};
use anyhow::{Context, Result, bail};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, CommandFactory, FromArgMatches};
use rkube_admin::config_file;
use rkube_install::args::Role;
use rkube_install::{Server, Service};
use serde_json::{Value, json};
use std::fmt::Write;
use std::path::PathBuf;

const WIDTH: usize = 100;

/// The installer's [`rkube_install::ParseService`].
pub fn parse(role: Role, file: &str, typed: &[String]) -> Result<Service> {
    let config = Config::new(role, file, typed)?;
    let (data, node, server) = match config.cli()?.command {
        Command::Server(args) => {
            let address = (args.bind_address, args.secure_port).into();
            let no_agent = args.no_agent;
            let invalid = validate(&args).err();
            let server = Server { address, joins: args.peers.join.is_some(), no_agent, invalid };
            (args.data, args.node, Some(server))
        }
        Command::Agent(args) => (args.data, args.node, None),
        _ => bail!("the service's role must be server or agent"),
    };
    Ok(Service { role, config: config.text()?, files: config.files(), data, node, server })
}

/// The checks of a starting server that need neither its environment nor its files, which may be provided later.
fn validate(args: &ServerArgs) -> Result<()> {
    if args.backup.backup_to.is_some() {
        rkube_admin::backup::Scheduled::schedule(&args.backup)?;
    }
    args.network.check()
}

/// A role's flags as the service will parse them, that is, without the caller's environment.
struct Config {
    command: clap::Command,
    matches: ArgMatches,
}

impl Config {
    /// The settings that name a file to read, with their values.
    fn files(&self) -> Vec<(String, PathBuf)> {
        let Some((_, matches)) = self.matches.subcommand() else { return Vec::new() };
        let file = |argument: &clap::Arg| {
            let setting = argument
                .get_long()
                .filter(|name| name.ends_with("-file") || name.ends_with("-config"))?;
            let file: &PathBuf = matches.try_get_one(argument.get_id().as_str()).ok()??;
            Some((setting.to_owned(), file.clone()))
        };
        self.command.get_arguments().filter_map(file).collect()
    }

    /// Merges `file` with the `typed` flags. A typed flag replaces the file's value, even a list.
    fn new(role: Role, file: &str, typed: &[String]) -> Result<Self> {
        let name = |flag: &str| flag.split('=').next().map(String::from);
        let mut flags = config_file::flags(file, |_| false)?;
        flags.retain(|flag| typed.iter().all(|other| name(other) != name(flag)));
        let without_environment = |command: clap::Command| command.mut_args(|arg| arg.env(None));
        let mut all =
            without_environment(Cli::command()).mut_subcommand(role.name(), without_environment);
        let words = [&["rkube".into(), role.name().into()], &*flags, typed].concat();
        let matches = all.try_get_matches_from_mut(words).map_err(|error| {
            let located = config_file::locate(&error, config_file::SERVICE_FILE, file);
            located.map_or_else(|| error.into(), anyhow::Error::msg)
        })?;
        let command = all.find_subcommand(role.name()).context("no such role")?.clone();
        Ok(Config { command, matches })
    }

    fn cli(&self) -> Result<Cli> {
        Ok(Cli::from_arg_matches(&self.matches)?)
    }

    /// The contents of the file, with the keys that are set first.
    fn text(&self) -> Result<String> {
        let (role, matches) = self.matches.subcommand().context("no such role")?;
        let mut set = format!(
            "# Settings of `rkube {role}`. To apply changes, run: systemctl restart rkube\n"
        );
        let mut others = String::new();
        for arg in self.command.get_arguments() {
            let Some(key) =
                arg.get_long().filter(|key| !["help", "version", "config"].contains(key))
            else {
                continue;
            };
            let help = comment(&arg.get_help().map(ToString::to_string).unwrap_or_default());
            if matches.value_source(arg.get_id().as_str()) == Some(ValueSource::CommandLine) {
                writeln!(set, "\n{help}\n{key}: {}", value(arg, matches)?)?;
            } else if !arg.is_hide_set() {
                writeln!(others, "\n{help}\n#{key}: {}", value(arg, matches)?)?;
            }
        }
        Ok(set + &others)
    }
}

/// A flag's value as JSON, which is valid YAML. Paths become absolute, because the service has a
/// different working directory.
fn value(arg: &Arg, matches: &ArgMatches) -> Result<Value> {
    let is_path = arg.get_value_hint() == clap::ValueHint::AnyPath;
    let mut values = Vec::new();
    for raw in matches.get_raw(arg.get_id().as_str()).into_iter().flatten() {
        let text = raw.to_string_lossy();
        values.push(match text.parse::<u64>() {
            _ if is_path && text != "-" && !text.contains("://") => {
                json!(std::path::absolute(raw)?)
            }
            _ if is_boolean(arg) => json!(text == "true"),
            Ok(number) if number.to_string() == text => json!(number),
            _ => json!(text),
        });
    }
    Ok(match arg.get_action() {
        ArgAction::Append => values.into(),
        _ => values.pop().unwrap_or_default(),
    })
}

/// Whether a flag takes no value, or `true` and `false`.
pub fn is_boolean(arg: &Arg) -> bool {
    arg.get_value_parser().type_id() == std::any::TypeId::of::<bool>()
}

fn comment(text: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut().filter(|line| line.len() + word.len() < WIDTH) {
            Some(line) => line.extend([" ", word]),
            None => lines.push(format!("# {word}")),
        }
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(role: Role, file: &str, typed: &str) -> Config {
        Config::new(role, file, &Vec::from_iter(typed.split_whitespace().map(String::from)))
            .unwrap()
    }

    fn set(text: &str) -> Vec<&str> {
        let mut lines =
            Vec::from_iter(text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')));
        lines.sort_unstable();
        lines
    }

    #[test]
    fn typed_flags_are_merged_into_the_file() {
        let typed = "--tls-san a,b --no-agent --node-name 007 --data-dir here --log=debug";
        let first = config(Role::Server, "", typed).text().unwrap();
        assert!(first.contains("# HTTPS port of the API server\n#secure-port: 6443\n"), "{first}");
        assert_eq!(config(Role::Server, &first, "").text().unwrap(), first);
        let second = config(Role::Server, &first, "--tls-san c --secure-port 7").text().unwrap();
        let dir = format!("data-dir: {:?}", std::env::current_dir().unwrap().join("here"));
        let expected = [
            &dir,
            r#"log: "debug""#,
            "no-agent: true",
            r#"node-name: "007""#,
            "secure-port: 7",
            r#"tls-san: ["c"]"#,
        ];
        assert_eq!(set(&second), expected);
    }

    #[test]
    fn commented_out_keys_show_their_defaults() {
        for (role, typed) in [(Role::Server, ""), (Role::Agent, "--server https://a:6443")] {
            let defaults = config(role, "", typed);
            let text = defaults.text().unwrap();
            for line in text
                .lines()
                .filter_map(|line| line.strip_prefix('#'))
                .filter(|line| !line.starts_with(' '))
            {
                let uncommented = config(role, line, typed).cli().unwrap();
                assert_eq!(
                    format!("{uncommented:?}"),
                    format!("{:?}", defaults.cli().unwrap()),
                    "{line}"
                );
            }
        }
    }

    #[test]
    fn backup_directory_becomes_absolute_and_bucket_url_is_unchanged() {
        let here = std::env::current_dir().unwrap().join("here").display().to_string();
        for (location, kept) in [("here", &*here), ("https://s3.example/b", "https://s3.example/b")]
        {
            let typed = format!("--backup-passphrase-file /p --backup-to {location}");
            let text = config(Role::Server, "", &typed).text().unwrap();
            assert_eq!(set(&text)[1], format!("backup-to: {kept:?}"));
        }
    }
}
