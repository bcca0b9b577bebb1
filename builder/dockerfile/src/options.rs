//! The inputs of a build other than the Dockerfile and the files.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use crate::Network;

/// The flags of `docker build` that change the plan.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Options {
    /// The stage to build; by default the last one.
    pub target: Option<String>,
    pub build_args: BTreeMap<String, String>,
    /// Labels of the resulting image. They replace those of the Dockerfile.
    pub labels: BTreeMap<String, String>,
    /// The platform of the resulting image; by default that of the node.
    pub platform: Option<Platform>,
    /// The network of each `RUN` that does not choose one.
    pub network: Network,
    /// Additional contexts. A name replaces the stage or the image of that name.
    pub contexts: BTreeMap<String, NamedContext>,
    /// The IDs of the available secrets.
    pub secrets: BTreeSet<String>,
}

/// The value of `--build-context`.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum NamedContext {
    /// A directory that the client sends.
    Directory,
    /// An image reference, without `docker-image://`.
    Image(String),
}

/// An operating system and a processor, with the names that images use.
#[derive(Clone, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub struct Platform {
    pub os: String,
    pub architecture: String,
    /// Empty for the architecture's usual variant, except on `arm`.
    #[serde(default)]
    pub variant: String,
}

impl Platform {
    /// Linux on `architecture`, which may have the name that Go, Rust or `uname` gives it.
    pub fn linux(architecture: &str) -> Self {
        Platform::normalized("linux", architecture, "")
    }

    pub(crate) fn normalized(os: &str, architecture: &str, variant: &str) -> Self {
        let (architecture, variant) = match (architecture, variant) {
            ("x86_64" | "x86-64" | "amd64", "v1") => ("amd64", ""),
            ("x86_64" | "x86-64", _) => ("amd64", variant),
            ("aarch64" | "arm64", "8" | "v8") => ("arm64", ""),
            ("aarch64", _) => ("arm64", variant),
            ("i386" | "x86", _) => ("386", ""),
            ("armhf", _) | ("arm", "" | "7") => ("arm", "v7"),
            ("armel", _) | ("arm", "6") => ("arm", "v6"),
            other => other,
        };
        Platform { os: os.into(), architecture: architecture.into(), variant: variant.into() }
    }

    /// Whether a node of this platform executes the programs of `other` without emulation.
    pub fn executes(&self, other: &Platform) -> bool {
        let architectures = (self.architecture.as_str(), other.architecture.as_str());
        self.os == other.os
            && (architectures.0 == architectures.1 || architectures == ("amd64", "386"))
    }
}

impl FromStr for Platform {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let lowercase = text.to_ascii_lowercase();
        let parts = Vec::from_iter(lowercase.split('/'));
        let is_name = |part: &&str| {
            !part.is_empty() && part.chars().all(|c| c.is_ascii_alphanumeric() || "_-.".contains(c))
        };
        match parts[..] {
            _ if !parts.iter().all(is_name) => None,
            ["linux" | "windows" | "darwin"] => None,
            [architecture] => Some(Platform::linux(architecture)),
            [os, architecture] => Some(Platform::normalized(os, architecture, "")),
            [os, architecture, variant] => Some(Platform::normalized(os, architecture, variant)),
            _ => None,
        }
        .ok_or_else(|| format!("invalid platform {text:?}: expected one OS/ARCHITECTURE[/VARIANT]"))
    }
}

impl fmt::Display for Platform {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.os, self.architecture)?;
        if self.variant.is_empty() { Ok(()) } else { write!(f, "/{}", self.variant) }
    }
}
