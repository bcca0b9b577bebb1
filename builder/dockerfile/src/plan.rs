//! What the executor receives: stages of steps in which every variable is expanded.
//!
//! A step's cache key is a hash of its parent, its serialized [`Operation`] and the contents of its inputs. The
//! serialization therefore leaves out what must not invalidate the cache: proxy variables, and each [`Root`], for which
//! the executor hashes the files that it selects. Secret values are never part of a plan.

use serde::{Deserialize, Serialize};
use std::str::FromStr;

use crate::{Chmod, Image, Platform};

/// The stages that the target needs.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Plan {
    /// Each stage follows the stages that it uses. The last one is the target.
    pub stages: Vec<Stage>,
    pub warnings: Vec<String>,
    /// Whether an `ONBUILD` instruction reads a context, which [`crate::Build::context_filter`] cannot foresee.
    pub needs_whole_contexts: bool,
}

/// A `FROM` and the instructions that follow it.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Stage {
    /// The name after `AS`, or `stage-N`.
    pub name: String,
    /// The line of `FROM`.
    pub line: usize,
    /// The `FROM` instruction, for display.
    pub text: String,
    pub base: Root,
    /// The instructions that change files. Each adds one layer.
    pub steps: Vec<Step>,
    /// The configuration after the last instruction.
    pub image: Image,
}

/// A file system that a stage starts from or a step reads.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Root {
    /// An empty directory.
    Scratch,
    /// The main context (`None`) or a named one. It is never the base of a stage: `FROM CONTEXT` is planned as a copy.
    Context(Option<String>),
    /// One of [`crate::Build::images`].
    Image(ImageName),
    /// An index into [`Plan::stages`].
    Stage(usize),
}

/// An image that the build does not create.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct ImageName {
    /// The reference as the Dockerfile writes it, such as `node:22`, with variables expanded.
    pub reference: String,
    pub platform: Platform,
}

/// An instruction that changes files.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Step {
    /// The first line of the instruction, starting at 1.
    pub line: usize,
    /// The instruction on one line, for display.
    pub text: String,
    pub operation: Operation,
}

#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
pub enum Operation {
    Run(Run),
    /// `COPY` or `ADD`.
    Copy(Copy),
    /// `WORKDIR`.
    Mkdir(Mkdir),
}

/// Executes a command. The image's entry point does not apply.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
pub struct Run {
    /// Never empty. The shell and here-documents are included.
    pub argv: Vec<String>,
    /// The values of `ENV` and `ARG`. Each name occurs once.
    pub env: Vec<(String, String)>,
    /// Further variables: `HTTP_PROXY` and similar build arguments that no `ARG` declares.
    #[serde(skip)]
    pub proxy_env: Vec<(String, String)>,
    /// `USER[:GROUP]`, each a number or a name; empty for root.
    pub user: String,
    /// An absolute path.
    pub workdir: String,
    pub network: Network,
    pub mounts: Vec<Mount>,
}

#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Network {
    /// The pod network.
    #[default]
    Default,
    /// Only loopback.
    None,
    /// The node's network.
    Host,
}

impl FromStr for Network {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "default" => Ok(Network::Default),
            "none" => Ok(Network::None),
            "host" => Ok(Network::Host),
            _ => Err(format!("invalid network {text:?}: expected default, none or host")),
        }
    }
}

/// A mount that exists while a command runs. Each `target` and `source` is an absolute path without `.` or `..`.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
pub enum Mount {
    /// A file or directory of another file system. Writes are discarded.
    Bind {
        target: String,
        #[serde(skip)]
        from: Root,
        source: String,
        read_only: bool,
    },
    /// A directory that persists between builds.
    Cache {
        target: String,
        /// Any text; by default the target.
        id: String,
        sharing: Sharing,
        read_only: bool,
        /// With `source`, the initial contents. By default [`Root::Scratch`].
        #[serde(skip)]
        from: Root,
        source: String,
        mode: u32,
        uid: u32,
        gid: u32,
    },
    /// One of [`crate::Options::secrets`], as a file, a variable or both. Mounts of absent secrets are not planned.
    Secret {
        id: String,
        target: Option<String>,
        env: Option<String>,
        mode: u32,
        uid: u32,
        gid: u32,
    },
    /// `size` is in bytes.
    Tmpfs { target: String, size: Option<u64> },
    /// A read-only file with mode 0755: a here-document that starts with `#!`.
    Script { target: String, contents: String },
}

/// What happens when builds use a cache mount at the same time.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize)]
pub enum Sharing {
    /// They use the same directory.
    Shared,
    /// The second gets another directory.
    Private,
    /// The second waits.
    Locked,
}

/// Copies files into the stage. The contents of a directory are copied, not the directory itself.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
pub struct Copy {
    /// Where each [`CopySource::Path`] is.
    #[serde(skip)]
    pub from: Root,
    pub sources: Vec<CopySource>,
    /// An absolute path without `.` or `..`. It ends with `/` if the Dockerfile requires a directory; otherwise it is a
    /// directory only if one exists there. Missing parents are created.
    pub destination: String,
    /// `USER[:GROUP]`, each a number or a name from the stage's `/etc/passwd` and `/etc/group`. Without it, files from a
    /// stage or an image keep their owner and all others belong to root.
    pub chown: Option<String>,
    pub chmod: Option<Chmod>,
    /// `--link`: the layer does not depend on earlier layers, so links in the destination are not followed.
    pub link: bool,
    /// `--parents`: each match keeps its path below the source's `pivot`, and `**` is a wildcard.
    pub parents: bool,
    /// `--exclude`: patterns for [`crate::ignore::Ignore::new`], relative to each copied directory.
    pub exclude: Vec<String>,
}

#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
pub enum CopySource {
    Path {
        /// An absolute path without `.` or `..`, below [`Copy::from`].
        path: String,
        /// Whether `path` is a [`crate::pattern::Pattern`]. A pattern may match nothing, but a plain path must exist.
        wildcard: bool,
        /// With `--parents`, how many leading components the `/./` in the source removes from each match.
        pivot: usize,
        /// `ADD`: a tar archive, which may be compressed, is extracted into the destination.
        unpack: bool,
    },
    /// A here-document: a file called `name` with mode 0644.
    Inline { name: String, contents: String },
    /// An HTTP or HTTPS download: a file called `name` with mode 0600.
    Url {
        url: String,
        name: String,
        /// `sha256:` and 64 lowercase hexadecimal digits.
        checksum: Option<String>,
        unpack: bool,
    },
}

/// Creates a directory and its missing parents with mode 0755. Existing directories do not change.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
pub struct Mkdir {
    /// An absolute path without `.` or `..`.
    pub path: String,
    /// The owner of new directories, like [`Run::user`].
    pub user: String,
}
