//! Reads the `--NAME=VALUE` flags of an instruction.

use crate::lines::Line;

/// The flags that may occur more than once.
const REPEATABLE: [&str; 2] = ["mount", "exclude"];

/// The flags that need no value.
const SWITCHES: [&str; 3] = ["link", "parents", "unpack"];

/// The flags that an instruction supports.
fn supported(keyword: &str) -> &'static [&'static str] {
    match keyword {
        "FROM" => &["platform"],
        "RUN" => &["mount", "network", "security"],
        "COPY" => &["from", "chown", "chmod", "link", "parents", "exclude"],
        "ADD" => &["chown", "chmod", "link", "exclude", "checksum", "unpack"],
        "HEALTHCHECK" => &["interval", "timeout", "start-period", "start-interval", "retries"],
        _ => &[],
    }
}

impl Line {
    /// Rejects unknown and repeated flags, and those that lack a value.
    pub fn check_flags(&self) -> Result<(), String> {
        let keyword = &self.keyword;
        let supported = supported(&self.keyword);
        for (name, value) in &self.flags {
            let name = name.as_str();
            if !supported.contains(&name) {
                let known = match supported {
                    [] => "none".into(),
                    _ => format!("--{}", supported.join(", --")),
                };
                return Err(format!(
                    "{keyword} --{name} is not supported (supported flags: {known})"
                ));
            }
            if value.is_none() && !SWITCHES.contains(&name) {
                return Err(format!("{keyword} --{name} needs a value, as in --{name}=VALUE"));
            }
            if !REPEATABLE.contains(&name) && self.flag_values(name).count() > 1 {
                return Err(format!("{keyword} has --{name} more than once"));
            }
        }
        Ok(())
    }

    pub fn flag_values<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        let flags = self.flags.iter().filter(move |(key, _)| key == name);
        flags.map(|(_, value)| value.as_deref().unwrap_or("true"))
    }

    /// The value of a flag, unless it is absent or empty.
    pub fn flag<'a>(&'a self, name: &'a str) -> Option<&'a str> {
        self.flag_values(name).find(|value| !value.is_empty())
    }

    pub fn switch(&self, name: &str) -> Result<Option<bool>, String> {
        self.flag(name).map(|value| boolean(name, value)).transpose()
    }
}

pub(crate) fn boolean(name: &str, value: &str) -> Result<bool, String> {
    match value.to_ascii_lowercase().as_str() {
        "true" | "t" | "1" => Ok(true),
        "false" | "f" | "0" => Ok(false),
        _ => Err(format!("invalid value {value:?} for {name}: expected true or false")),
    }
}
