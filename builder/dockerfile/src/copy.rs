//! Plans `COPY` and `ADD`.

use std::collections::BTreeMap;

use crate::ignore::Ignore;
use crate::lines::Line;
use crate::pattern::{Pattern, has_wildcard};
use crate::stage::State;
use crate::{Copy, CopySource, Root, path};

impl Copy {
    /// The pattern that a source with `wildcard` stands for.
    pub fn pattern(&self, path: &str) -> Result<Pattern, String> {
        if self.parents { Pattern::recursive(path) } else { Pattern::new(path) }
    }
}

/// Copies a whole file system to the root.
pub(crate) fn everything(from: Root) -> Copy {
    Copy {
        from,
        sources: vec![CopySource::Path {
            path: "/".into(),
            wildcard: false,
            pivot: 0,
            unpack: false,
        }],
        destination: "/".into(),
        chown: None,
        chmod: None,
        link: false,
        parents: false,
        exclude: Vec::new(),
    }
}

pub(crate) fn plan(
    state: &State,
    line: &Line,
    sources: &[String],
    destination: &str,
    roots: &BTreeMap<String, Root>,
) -> Result<Copy, String> {
    let flag = |name: &str| {
        let value = line.flag(name).map(|value| state.expand(value)).transpose();
        value.map(|value| value.filter(|value| !value.is_empty()))
    };
    let mut copy = Copy {
        from: line
            .flag("from")
            .and_then(|name| roots.get(name))
            .cloned()
            .unwrap_or(Root::Context(None)),
        sources: Vec::new(),
        destination: absolute_destination(state, &state.expand(destination)?),
        chown: flag("chown")?,
        chmod: flag("chmod")?.map(|text| text.parse()).transpose()?,
        link: line.switch("link")?.unwrap_or(false),
        parents: line.switch("parents")?.unwrap_or(false),
        exclude: line.flag_values("exclude").map(String::from).collect(),
    };
    Ignore::new(&copy.exclude)?;
    let checksum = flag("checksum")?.map(checksum).transpose()?;
    let mut heredocs = line.heredocs.iter().peekable();
    for written in sources {
        let source = match heredocs.next_if(|heredoc| heredoc.marker == *written) {
            Some(heredoc) => CopySource::Inline {
                name: path::file_name(&heredoc.name)
                    .ok_or("the here-document needs a file name")?,
                contents: if heredoc.expands {
                    state.variables.expand_document(&heredoc.contents())?
                } else {
                    heredoc.contents()
                },
            },
            None => source(&copy, line, state.expand(written)?, checksum.clone())?,
        };
        copy.sources.push(source);
    }
    if checksum.is_some() && !matches!(copy.sources[..], [CopySource::Url { .. }]) {
        return Err("--checksum requires exactly one source, which must be a URL".into());
    }
    Ok(copy)
}

/// The absolute destination, which ends with `/` if the written one names a directory.
fn absolute_destination(state: &State, written: &str) -> String {
    let absolute = state.absolute(written);
    let is_directory = matches!(written.rsplit('/').next(), Some("" | "." | ".."));
    if is_directory && absolute != "/" { absolute + "/" } else { absolute }
}

fn source(
    copy: &Copy,
    line: &Line,
    text: String,
    checksum: Option<String>,
) -> Result<CopySource, String> {
    let is_add = line.keyword == "ADD";
    let unpack = line.switch("unpack")?;
    let location = text.strip_prefix("https://").or(text.strip_prefix("http://"));
    let location = location.and_then(|rest| rest.split(['?', '#']).next());
    let is_git = ["git@", "git://", "ssh://"].iter().any(|prefix| text.starts_with(prefix));
    if is_git || location.is_some_and(|location| location.ends_with(".git")) {
        return Err("Git repositories are not supported as sources: clone it with RUN".into());
    }
    if let Some(location) = location {
        if !is_add {
            return Err("COPY cannot download a URL: use ADD".into());
        }
        let url_path = location.split_once('/').map_or("", |(_, path)| path);
        let decoded = percent_encoding::percent_decode_str(url_path).decode_utf8_lossy();
        let name = path::file_name(&decoded).unwrap_or_else(|| "__unnamed__".into());
        return Ok(CopySource::Url { url: text, name, checksum, unpack: unpack.unwrap_or(false) });
    }
    let removed = match text.split_once("/./") {
        Some((before, _)) if copy.parents => before,
        _ => "",
    };
    let pivot = path::clean(removed).split('/').filter(|name| !name.is_empty()).count();
    let path = path::clean(&text);
    if pivot > 0 && text.split_once("/./").is_some_and(|(_, after)| path::leaves_base(after)) {
        return Err(format!("the source {text:?} leaves the directory before \"/./\""));
    }
    let wildcard = has_wildcard(&path);
    if wildcard {
        copy.pattern(&path)?;
    }
    Ok(CopySource::Path { path, wildcard, pivot, unpack: unpack.unwrap_or(is_add) })
}

fn checksum(text: String) -> Result<String, String> {
    match text.strip_prefix("sha256:") {
        Some(digits) if crate::protocol::is_file_digest(digits) => Ok(text),
        _ => Err(format!(
            "invalid --checksum {text:?}: expected sha256: and 64 lowercase hexadecimal digits"
        )),
    }
}
