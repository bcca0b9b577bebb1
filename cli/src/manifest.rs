//! Reads manifests from `-f` (files, directories, URLs, stdin) and keeps each object's source position.

use crate::error::{Error, Result};
use crate::io::Io;
use rkube_api::yaml::{self, Document};
use serde_json::Value;
use std::path::{Path, PathBuf};

/// How many characters of a line are shown in an error.
const MAX_EXCERPT_WIDTH: usize = 100;

/// The flags that name manifests.
#[derive(clap::Args, Clone, Debug, Default)]
pub struct FileFlags {
    /// Files, directories, URLs, or - for stdin
    #[arg(long, short = 'f', value_name = "FILE", value_delimiter = ',')]
    pub filename: Vec<String>,
    /// Read the directories of -f recursively
    #[arg(long, short = 'R')]
    pub recursive: bool,
    /// Kustomization directory whose output is used
    #[arg(long, short = 'k', value_name = "DIR", default_value = "", hide_default_value = true)]
    pub kustomize: String,
}

impl FileFlags {
    /// Whether neither `-f` nor `-k` was given.
    pub fn is_empty(&self) -> bool {
        self.filename.is_empty() && self.kustomize.is_empty()
    }
}

/// A hint on a separate line for a user who passed a manifest without `-f`. Empty if `typed` does not look like a
/// manifest.
pub fn forgotten_flag(typed: &str) -> String {
    let path = Path::new(typed);
    let is_url = typed.starts_with("https://") || typed.starts_with("http://");
    if typed == "-" || is_url || has_extension(path) || path.is_dir() {
        format!("\nDid you mean -f {typed}?")
    } else {
        String::new()
    }
}

fn has_extension(path: &Path) -> bool {
    path.extension().is_some_and(|e| ["json", "yaml", "yml"].iter().any(|x| e == *x))
}

/// An object of a manifest.
#[derive(Clone, Debug)]
pub struct Manifest {
    pub object: Value,
    /// Where the manifest was read from: a file name, `STDIN` or a URL.
    pub source: String,
    document: Option<std::sync::Arc<Document>>,
    /// The full source text, for quoting lines in errors.
    text: Option<std::sync::Arc<str>>,
    /// The object's path in the document: empty, or `items[3]`.
    at: String,
}

impl Manifest {
    /// The position of a field, or of its closest ancestor, as in `deploy.yaml:12:5`.
    pub fn place(&self, field: &str) -> Option<String> {
        let p = self.position(field)?;
        Some(format!("{}:{}:{}", self.source, p.line, p.column))
    }

    /// The source line of a field with a caret below it, to append to an error about that field.
    pub fn caret(&self, field: &str) -> String {
        match (self.position(field), &self.text) {
            (Some(p), Some(text)) => line_with_caret(text, p.line, p.column),
            _ => String::new(),
        }
    }

    /// The position of a field, or of its closest ancestor.
    pub fn position(&self, field: &str) -> Option<rkube_api::yaml::Position> {
        let path = match (self.at.is_empty(), field.is_empty()) {
            (true, _) => field.to_owned(),
            (false, true) => self.at.clone(),
            (false, false) => format!("{}.{field}", self.at),
        };
        self.document.as_ref()?.position(&path)
    }

    /// Finds the first field with this path (without indexes) whose value has this type (`string`, `number`, `bool`,
    /// `array`, `object`). Returns its position and its path with indexes.
    pub fn place_of_mistyped(&self, field: &str, kind: &str) -> Option<(String, String)> {
        let mut paths = Vec::new();
        indexed_paths(
            &self.object,
            String::new(),
            &field.split('.').collect::<Vec<_>>(),
            &mut paths,
        );
        let (path, _) = paths.into_iter().find(|(_, value)| {
            let own = match value {
                Value::Null => "null",
                Value::Bool(_) => "bool",
                Value::Number(_) => "number",
                Value::String(_) => "string",
                Value::Array(_) => "array",
                Value::Object(_) => "object",
            };
            own == kind || kind.starts_with(&format!("{own} "))
        })?;
        Some((self.place(&path)?, path))
    }

    /// A warning for each duplicate key of a map.
    fn duplicate_keys(&self) -> impl Iterator<Item = String> {
        let twice = self.document.iter().flat_map(|document| &document.duplicate_keys);
        twice.map(|e| {
            let place = format!("{}:{}:{}", self.source, e.line, e.column);
            format!("{place}: {}, the last value is used", e.message)
        })
    }

    /// Wraps an object that was not read from a file.
    pub fn from_object(object: Value) -> Self {
        Manifest { object, source: String::new(), document: None, text: None, at: String::new() }
    }
}

/// Collects all values at a path that omits list indexes, with their full paths.
fn indexed_paths<'a>(
    value: &'a Value,
    path: String,
    keys: &[&str],
    out: &mut Vec<(String, &'a Value)>,
) {
    if let (Value::Array(items), false) = (value, keys.is_empty()) {
        for (i, item) in items.iter().enumerate() {
            indexed_paths(item, format!("{path}[{i}]"), keys, out);
        }
        return;
    }
    match keys {
        [] => out.push((path, value)),
        [key, rest @ ..] => {
            if let Some(inner) = value.get(key) {
                let joint = if path.is_empty() { "" } else { "." };
                indexed_paths(inner, format!("{path}{joint}{key}"), rest, out);
            }
        }
    }
}

/// Reads all files given by the flags, in order, and splits lists into their items. Returns the objects of the valid
/// files together with the errors of the invalid ones.
pub async fn read(flags: &FileFlags, io: &Io) -> Result<(Vec<Manifest>, Vec<Error>)> {
    if !flags.kustomize.is_empty() {
        return Ok((kustomized(flags)?, Vec::new()));
    }
    let mut all = Vec::new();
    let mut errors = Vec::new();
    for name in &flags.filename {
        for text in texts(name, flags.recursive, io).await? {
            match text.and_then(|(source, text)| parse(&source, &text)) {
                Ok(manifests) => all.extend(manifests),
                Err(e) => errors.push(e),
            }
        }
    }
    all.iter().flat_map(Manifest::duplicate_keys).for_each(|text| io.warn(&text));
    Ok((all, errors))
}

/// Builds a kustomization and returns its objects.
fn kustomized(flags: &FileFlags) -> Result<Vec<Manifest>> {
    if !flags.filename.is_empty() || flags.recursive {
        return Err(Error::msg("only one of -f or -k can be specified"));
    }
    let objects = crate::kustomize::build(Path::new(&flags.kustomize)).map_err(Error::msg)?;
    let made =
        |object| Manifest { source: flags.kustomize.clone(), ..Manifest::from_object(object) };
    Ok(objects.into_iter().map(made).collect())
}

/// Returns the source name and text of each file that a `-f` argument refers to.
async fn texts(name: &str, recursive: bool, io: &Io) -> Result<Vec<Result<(String, String)>>> {
    if name == "-" {
        return Ok(vec![decoded("STDIN", io.read_stdin()?)]);
    }
    if name.starts_with("http://") || name.starts_with("https://") {
        return Ok(vec![fetched(name).await]);
    }
    let path = Path::new(name);
    if !path.exists() {
        return Err(Error::msg(format!("the path {name:?} does not exist")));
    }
    let files = if path.is_dir() { files_in(path, recursive)? } else { vec![path.to_owned()] };
    if files.is_empty() {
        return Err(Error::msg(format!(
            "error reading [{name}]: recognized file extensions are [.json .yaml .yml]"
        )));
    }
    Ok(files.iter().map(|file| read_file(file)).collect())
}

fn read_file(path: &Path) -> Result<(String, String)> {
    let name = path.display().to_string();
    let cannot = |e: &dyn std::fmt::Display| Error::msg(format!("error reading {name}: {e}"));
    let bytes = rkube_process::input::read(path).map_err(|e| cannot(&e))?;
    decoded(&name, bytes)
}

async fn fetched(url: &str) -> Result<(String, String)> {
    let fetched = crate::fetch::fetch(url, rkube_process::input::MAX_BYTES).await;
    decoded(url, fetched.map_err(|e| Error::msg(format!("unable to read URL {url:?}, {e}")))?)
}

fn decoded(source: &str, bytes: Vec<u8>) -> Result<(String, String)> {
    match rkube_api::text::decode(&bytes) {
        Ok(text) => Ok((source.to_owned(), text)),
        Err(e) => Err(Error::msg(format!("error reading {source}: {e}"))),
    }
}

/// Lists the manifest files in a directory, sorted by name.
fn files_in(dir: &Path, recursive: bool) -> Result<Vec<PathBuf>> {
    let mut entries: Vec<PathBuf> = std::fs::read_dir(dir)
        .map_err(|e| Error::msg(format!("error reading {}: {e}", dir.display())))?
        .filter_map(|e| Some(e.ok()?.path()))
        .collect();
    entries.sort();
    let mut files = Vec::new();
    for entry in entries {
        if entry.is_dir() {
            if recursive {
                files.extend(files_in(&entry, true)?);
            }
        } else if has_extension(&entry) {
            files.push(entry);
        }
    }
    Ok(files)
}

/// Formats a line of `text` with a caret below `column`. Empty if the line does not exist.
fn line_with_caret(text: &str, line: usize, column: usize) -> String {
    let Some(shown) = line.checked_sub(1).and_then(|at| text.lines().nth(at)) else {
        return String::new();
    };
    // Show only the part of a long line around the column.
    let from = column.saturating_sub(MAX_EXCERPT_WIDTH / 2 + 1);
    let cut: String = shown
        .chars()
        .skip(from)
        .take(MAX_EXCERPT_WIDTH)
        .map(|c| if c == '\t' { ' ' } else { c })
        .collect();
    let place = column.saturating_sub(from + 1).min(cut.chars().count());
    format!("\n  {cut}\n  {}^", " ".repeat(place))
}

/// Parses the objects in `text`.
pub fn parse(source: &str, text: &str) -> Result<Vec<Manifest>> {
    let documents = yaml::parse_documents(text).map_err(|e| {
        Error::Plain(format!(
            "error: error parsing {source}: error converting YAML to JSON: yaml: {e}\n{source}:{}:{}: {}{}",
            e.line,
            e.column,
            e.message,
            line_with_caret(text, e.line, e.column)
        ))
    })?;
    let mut all = Vec::new();
    let whole: std::sync::Arc<str> = text.into();
    for document in documents {
        let document = std::sync::Arc::new(document);
        for (at, object) in list_items(&document.value, "") {
            check_type(source, &document, &at, object)?;
            all.push(Manifest {
                object: object.clone(),
                source: source.into(),
                document: Some(document.clone()),
                text: Some(whole.clone()),
                at,
            });
        }
    }
    Ok(all)
}

/// The object itself, or a list's items.
fn list_items<'a>(value: &'a Value, at: &str) -> Vec<(String, &'a Value)> {
    let is_list = value["kind"].as_str().is_some_and(|k| k.ends_with("List"));
    match value["items"].as_array() {
        Some(items) if is_list => items
            .iter()
            .enumerate()
            .flat_map(|(i, item)| {
                let here =
                    if at.is_empty() { format!("items[{i}]") } else { format!("{at}.items[{i}]") };
                list_items(item, &here)
            })
            .collect(),
        _ => vec![(at.to_owned(), value)],
    }
}

fn check_type(source: &str, document: &Document, at: &str, object: &Value) -> Result<()> {
    let missing = |field: &str| object[field].as_str().is_none_or(str::is_empty);
    let what = match (object.is_object(), missing("apiVersion"), missing("kind")) {
        (true, false, false) => return Ok(()),
        (false, ..) => {
            "couldn't get version/kind; json parse error: an object is expected".to_owned()
        }
        (_, true, true) if object["services"].is_object() => {
            "[apiVersion not set, kind not set]; this is a Compose file: run `rkubectl compose -f FILE up`".to_owned()
        }
        (_, true, true) => "[apiVersion not set, kind not set]".to_owned(),
        (_, true, false) => "apiVersion not set".to_owned(),
        (_, false, true) => "kind not set".to_owned(),
    };
    let line = document.position(at).map_or(document.line, |p| p.line);
    Err(Error::Plain(format!(
        "error: error validating {source:?}: error validating data: {what}; if you choose to ignore these errors, turn validation off with --validate=false\n{source}:{line}:1: {what}"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_flattened_and_positions_kept() {
        let text = "apiVersion: v1\nkind: List\nitems:\n- apiVersion: v1\n  kind: Pod\n  spec:\n    x: 1\n---\napiVersion: v1\nkind: Pod\n";
        let all = parse("a.yaml", text).unwrap();
        assert_eq!(all.len(), 2);
        assert_eq!(all[0].place("spec.x").as_deref(), Some("a.yaml:7:5"));
        assert_eq!(all[1].place("kind").as_deref(), Some("a.yaml:10:1"));
    }

    #[test]
    fn errors_name_file_line_and_column() {
        let e =
            parse("broken.yaml", "apiVersion: v1\nkind: Pod\n  metadata: {name: x\n").unwrap_err();
        let text = e.to_string();
        let (first, second) = text.split_once('\n').unwrap();
        assert_eq!(
            first,
            "error: error parsing broken.yaml: error converting YAML to JSON: yaml: line 3: mapping values are not allowed in this context"
        );
        assert!(second.starts_with("broken.yaml:3:"), "{second}");
        let e = parse("x.yaml", "a: 1\n").unwrap_err().to_string();
        assert!(e.contains("[apiVersion not set, kind not set]"), "{e}");
    }

    #[tokio::test]
    async fn directory_manifests_are_read_in_name_order() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("sub")).unwrap();
        for name in ["b.yml", "a.json", "c.txt", "sub/d.yaml"] {
            std::fs::write(dir.path().join(name), "{\"apiVersion\":\"v1\",\"kind\":\"Pod\"}")
                .unwrap();
        }
        let (io, ..) = Io::memory("");
        let mut flags =
            FileFlags { filename: vec![dir.path().display().to_string()], ..Default::default() };
        let names = |(all, _): (Vec<Manifest>, Vec<Error>)| -> Vec<String> {
            all.iter().map(|m| m.source.rsplit('/').next().unwrap().to_owned()).collect()
        };
        assert_eq!(names(read(&flags, &io).await.unwrap()), ["a.json", "b.yml"]);
        flags.recursive = true;
        assert_eq!(names(read(&flags, &io).await.unwrap()), ["a.json", "b.yml", "d.yaml"]);
        std::fs::write(dir.path().join("b.yml"), "{").unwrap();
        let (all, errors) = read(&flags, &io).await.unwrap();
        assert_eq!((all.len(), errors.len()), (2, 1), "{errors:?}");
        flags.filename = vec!["none.yaml".into()];
        let e = read(&flags, &io).await.unwrap_err();
        assert_eq!(e.to_string(), "error: the path \"none.yaml\" does not exist");
    }
}
