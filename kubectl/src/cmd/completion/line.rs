//! Parses a command line up to the cursor, which clap would reject as incomplete.

use crate::cli;
use clap::{Arg, Command};
use rkube_cli::flags::GlobalFlags;

/// A partially typed command line.
pub struct Line<'a> {
    /// The innermost subcommand.
    pub command: &'a Command,
    /// The subcommand path with aliases resolved, such as `["rollout", "status"]`.
    pub verbs: Vec<&'a str>,
    /// The positional arguments before the word at the cursor.
    pub args: Vec<&'a str>,
    flags: Vec<(&'a Arg, &'a str)>,
    /// The flag whose value is being typed.
    pub open_flag: Option<&'a Arg>,
    /// The word at the cursor, without `--flag=`.
    pub partial: &'a str,
    /// The cursor is after `--`.
    pub escaped: bool,
}

impl<'a> Line<'a> {
    /// Parses the words after the binary's name. `root` must be built, so that subcommands know the global flags.
    pub fn read(root: &'a Command, words: &'a [String]) -> Self {
        let (partial, before) = words.split_last().map_or(("", words), |(l, b)| (l.as_str(), b));
        let mut line = Line {
            command: root,
            verbs: Vec::new(),
            args: Vec::new(),
            flags: Vec::new(),
            open_flag: None,
            partial,
            escaped: false,
        };
        before.iter().for_each(|word| line.push(word));
        if line.open_flag.is_none()
            && let Some((name, value)) = partial.split_once('=')
            && let [.., (flag, None)] = line.flags_in(name)[..]
        {
            line.open_flag = Some(flag);
            line.partial = value;
        }
        line
    }

    fn push(&mut self, word: &'a str) {
        if let Some(flag) = self.open_flag.take() {
            self.flags.push((flag, word));
        } else if self.escaped || word == "--" {
            self.escaped = true;
        } else if word.starts_with('-') {
            for (flag, value) in self.flags_in(word) {
                match value.or(is_switch(flag).then_some("true")) {
                    Some(value) => self.flags.push((flag, value)),
                    None => self.open_flag = Some(flag),
                }
            }
        } else if let Some(verb) = self.command.find_subcommand(word) {
            self.command = verb;
            self.verbs.push(verb.get_name());
        } else {
            self.args.push(word);
        }
    }

    /// Returns the known flags in `--name`, `--name=value` or `-itnvalue`, each with its inline value.
    fn flags_in(&self, word: &'a str) -> Vec<(&'a Arg, Option<&'a str>)> {
        let known = || self.command.get_arguments();
        if let Some(long) = word.strip_prefix("--") {
            let (name, value) = long.split_once('=').map_or((long, None), |(n, v)| (n, Some(v)));
            return known().filter(|f| f.get_long() == Some(name)).map(|f| (f, value)).collect();
        }
        let mut found = Vec::new();
        let mut letters = word.strip_prefix('-').unwrap_or("").chars();
        while let Some(letter) = letters.next()
            && let Some(flag) = known().find(|f| f.get_short() == Some(letter))
        {
            let rest = letters.as_str();
            let attached = !is_switch(flag) && !rest.is_empty();
            let value = rest.strip_prefix('=').or(attached.then_some(rest));
            found.push((flag, value));
            if value.is_some() {
                break;
            }
        }
        found
    }

    /// The last value of a flag.
    pub fn flag(&self, long: &str) -> Option<&'a str> {
        self.flags.iter().rfind(|(flag, _)| flag.get_long() == Some(long)).map(|(_, value)| *value)
    }

    /// The flags that select the cluster and namespace; `None` if one of them has an invalid value.
    pub fn global_flags(&self) -> Option<GlobalFlags> {
        let global = self.flags.iter().filter(|(flag, _)| flag.is_global_set());
        let flags = global.filter_map(|(f, value)| Some(format!("--{}={value}", f.get_long()?)));
        let words = ["rkubectl".to_owned(), "options".to_owned()].into_iter().chain(flags);
        cli::parse(words.map(Into::into)).ok().map(|cli| cli.global)
    }
}

/// Whether a flag does not consume the next word.
fn is_switch(flag: &Arg) -> bool {
    flag.is_require_equals_set() || !flag.get_action().takes_values()
}
