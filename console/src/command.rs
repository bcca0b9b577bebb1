//! An rkubectl command, which the console shows to the user and executes.

use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::flags::GlobalFlags;
use rkube_cli::io::{Captured, Io};
use rkube_kubectl::cli::{self, Verb};
use std::ffi::OsString;
use std::fmt;

#[derive(Clone, Debug, PartialEq)]
pub struct Command {
    /// The value of `-n`, or empty.
    pub namespace: String,
    pub arguments: Vec<String>,
}

/// The result of [`crate::console::Console::execute`].
#[derive(Clone, Debug, PartialEq)]
pub struct Output {
    pub code: u8,
    pub stdout: String,
    pub stderr: String,
}

/// A command that is ready to run, with what it prints.
pub struct Prepared {
    pub context: Context,
    pub verb: Verb,
    pub stdout: Captured,
    pub stderr: Captured,
}

impl Prepared {
    pub fn new(context: &Context, command: &Command, stdin: &str) -> Result<Self> {
        let (io, stdout, stderr) = Io::memory(stdin);
        let namespace = Some(command.namespace.clone()).filter(|name| !name.is_empty());
        let verb =
            cli::parse(command.words()).map_err(|error| Error::Plain(error.to_string()))?.verb;
        Ok(Prepared { context: context.for_command(namespace, io), verb, stdout, stderr })
    }
}

impl Command {
    pub fn new(namespace: &str, arguments: impl IntoIterator<Item = impl Into<String>>) -> Self {
        let arguments = arguments.into_iter().map(Into::into).collect();
        Command { namespace: namespace.into(), arguments }
    }

    /// The flags that select a cluster and a user, without credentials.
    pub fn selecting_cluster(flags: &GlobalFlags) -> Self {
        let single = [
            ("kubeconfig", &flags.kubeconfig),
            ("context", &flags.context),
            ("cluster", &flags.cluster),
            ("server", &flags.server),
            ("user", &flags.user),
            ("as", &flags.as_user),
        ];
        let single = single.into_iter().filter_map(|(flag, value)| Some((flag, value.as_ref()?)));
        let groups = flags.as_group.iter().map(|group| ("as-group", group));
        Command::new("", single.chain(groups).map(|(flag, value)| format!("--{flag}={value}")))
    }

    /// The command line without the namespace.
    pub fn words(&self) -> Vec<OsString> {
        ["rkubectl".into()].into_iter().chain(self.arguments.iter().map(Into::into)).collect()
    }
}

/// Formats the command for a POSIX shell.
impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut words = vec!["rkubectl"];
        if !self.namespace.is_empty() {
            words.extend(["-n", &self.namespace]);
        }
        words.extend(self.arguments.iter().map(String::as_str));
        f.write_str(&Vec::from_iter(words.into_iter().map(rkube_api::shell::quote)).join(" "))
    }
}
