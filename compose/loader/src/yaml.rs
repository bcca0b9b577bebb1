//! Builds trees from YAML by Compose's rules: `yes` and `no` are strings, a duplicate key is an error, and the tags
//! `!reset` and `!override` are kept.

use crate::context::Context;
use crate::error::{Error, Location};
use crate::extension;
use crate::tree::{Kind, Map, NODE_SIZE, Node, Tag};
use rkube_api::yaml::{self, Event, MAX_DEPTH, Position, Properties, Sink, YamlError};
use std::collections::HashMap;
use std::path::Path;

/// The prefix that `!!` expands to.
const CORE_TAG: &str = "tag:yaml.org,2002:";
const MERGE_KEY: &str = "<<";
/// The limit on the entries of one list or mapping.
const MAX_ENTRIES: usize = 10_000;
/// The limit on the documents of one file.
const MAX_DOCUMENTS: usize = 100;

/// Reads the documents of a file, each of which is a mapping. Empty documents are skipped.
pub fn read(context: &mut Context, path: &Path) -> Result<Vec<Node>, Error> {
    let text = context.read(path)?;
    parse(context, context.start_of(path), &text)
}

/// Like [`read`], for a text that starts at a location.
pub fn parse(context: &mut Context, at: Location, text: &str) -> Result<Vec<Node>, Error> {
    let (open, anchors, documents) = Default::default();
    let mut builder =
        Builder { context, at, open, anchors, documents, is_extension_a_template: false };
    yaml::parse_events(text, &mut builder)
        .map_err(|error| builder.at.on_line(error.line).error(error.message))?;
    let mut documents = builder.documents;
    documents.retain(|document| !document.is_null());
    match documents.iter().find(|document| !matches!(document.kind, Kind::Map(_))) {
        Some(other) => Err(other.expected("a mapping with the key \"services\"")),
        None => Ok(documents),
    }
}

/// A list or mapping whose end has not been read yet.
struct Open {
    node: Node,
    anchor: Option<String>,
    /// The key whose value comes next.
    key: Option<(String, Location)>,
}

struct Builder<'a, 'b> {
    context: &'a mut Context<'b>,
    /// The location of the current event.
    at: Location,
    open: Vec<Open>,
    anchors: HashMap<String, Node>,
    documents: Vec<Node>,
    /// Whether the document's top-level `x-rkube` defines an anchor. It then takes effect through aliases, and is dropped.
    is_extension_a_template: bool,
}

impl Sink for Builder<'_, '_> {
    fn event(&mut self, event: Event, position: Position) -> Result<(), YamlError> {
        self.at.line = position.line;
        self.handle(event).map_err(|error| YamlError {
            line: error.location.map_or(position.line, |at| at.line),
            column: position.column,
            message: error.message,
        })
    }
}

impl Builder<'_, '_> {
    fn handle(&mut self, event: Event) -> Result<(), Error> {
        self.context.charge(NODE_SIZE)?;
        match event {
            Event::Scalar { text, plain, tag, anchor } => {
                let core = tag.as_deref().and_then(|tag| tag.strip_prefix(CORE_TAG));
                let is_typed = plain || matches!(core, Some("int" | "float" | "bool" | "null"));
                let kind = if is_typed && !self.expects_key() {
                    resolve_plain(text)?
                } else {
                    Kind::String(text)
                };
                let node = self.tagged(kind, tag);
                self.finish(node, anchor)
            }
            Event::List(properties) => self.begin(Kind::List(Vec::new()), properties),
            Event::Map(properties) => self.begin(Kind::Map(Map::new()), properties),
            Event::End => {
                let Some(Open { mut node, anchor, .. }) = self.open.pop() else { return Ok(()) };
                apply_merge_key(self.context, &mut node)?;
                self.finish(node, anchor)
            }
            Event::Alias(name) => {
                let Some(node) = self.anchors.get(&name) else {
                    return Err(Error::new(format!("unknown anchor '{name}' referenced")));
                };
                self.context.charge(node.size())?;
                self.check_depth(node.depth())?;
                self.finish(node.clone(), None)
            }
        }
    }

    fn expects_key(&self) -> bool {
        matches!(
            self.open.last(),
            Some(Open { node: Node { kind: Kind::Map(_), .. }, key: None, .. })
        )
    }

    /// The key of the document whose value is being read.
    fn top_level_key(&self) -> Option<&str> {
        let (key, _) = self.open.first()?.key.as_ref()?;
        Some(key)
    }

    fn check_depth(&self, added: usize) -> Result<(), Error> {
        if self.open.len() + added > MAX_DEPTH {
            Err(Error::new(format!("values are nested more than {MAX_DEPTH} levels deep")))
        } else {
            Ok(())
        }
    }

    fn tagged(&mut self, kind: Kind, tag: Option<String>) -> Node {
        let mut node = Node::new(kind, &self.at);
        match tag.as_deref().map(|tag| tag.strip_prefix(CORE_TAG).unwrap_or(tag)) {
            Some("!reset") => node.tag = Some(Tag::Reset),
            Some("!override") => node.tag = Some(Tag::Override),
            None | Some("str" | "int" | "float" | "bool" | "null" | "seq" | "map" | "merge") => {}
            Some(other) => self.context.warn(&self.at, format!("the tag {other:?} is ignored")),
        }
        node
    }

    fn begin(&mut self, kind: Kind, properties: Properties) -> Result<(), Error> {
        self.check_depth(1)?;
        let node = self.tagged(kind, properties.tag);
        self.open.push(Open { node, anchor: properties.anchor, key: None });
        Ok(())
    }

    /// Adds a complete node to its parent.
    fn finish(&mut self, mut node: Node, anchor: Option<String>) -> Result<(), Error> {
        if node.tag == Some(Tag::Reset) {
            node.kind = Kind::Null;
        }
        if let Some(anchor) = anchor {
            self.context.charge(node.size())?;
            self.anchors.insert(anchor, node.clone());
            self.is_extension_a_template |= self.top_level_key() == Some(extension::KEY);
        }
        let Some(parent) = self.open.last_mut() else {
            if std::mem::take(&mut self.is_extension_a_template) {
                node.take(extension::KEY);
            }
            self.documents.push(node);
            return if self.documents.len() > MAX_DOCUMENTS {
                Err(Error::new(format!("the file has more than {MAX_DOCUMENTS} documents")))
            } else {
                Ok(())
            };
        };
        let too_many =
            || parent.node.at.error(format!("this value has more than {MAX_ENTRIES} entries"));
        match (&mut parent.node.kind, parent.key.take()) {
            (Kind::List(items), _) if items.len() == MAX_ENTRIES => return Err(too_many()),
            (Kind::Map(map), _) if map.len() == MAX_ENTRIES => return Err(too_many()),
            (Kind::List(_), _) if node.tag == Some(Tag::Reset) => {}
            (Kind::List(items), _) => items.push(node),
            (Kind::Map(map), Some((key, at))) => {
                if let Some(first) = map.get(&key) {
                    let line = first.at.line;
                    return Err(at.error(format!("key {key:?} is already defined at line {line}")));
                }
                map.insert(key, Node { at, ..node });
            }
            _ => {
                let key = node.as_str().ok_or_else(|| node.expected("a string as a key"))?;
                parent.key = Some((key.into(), self.at.clone()));
            }
        }
        Ok(())
    }
}

/// Replaces `<<` with the entries of the mappings that it names. Existing keys and earlier mappings win.
fn apply_merge_key(context: &mut Context, node: &mut Node) -> Result<(), Error> {
    let Some(merged) = node.take(MERGE_KEY) else { return Ok(()) };
    let sources = match merged.kind {
        Kind::List(items) => items,
        _ => vec![merged],
    };
    for source in sources {
        let Kind::Map(entries) = source.kind else {
            return Err(source.expected("a mapping or a list of mappings").within(MERGE_KEY));
        };
        for (key, value) in entries {
            match node.fields().get_mut(&key) {
                // Compose removes a key with `!reset` before it applies `<<`.
                Some(existing) if existing.tag == Some(Tag::Reset) => {
                    let message =
                        format!("!reset does not remove {key:?}, which << adds; use !override");
                    context.warn(&existing.at, message);
                    *existing = Node { tag: Some(Tag::Override), ..value };
                }
                Some(_) => {}
                None => _ = node.fields().insert(key, value),
            }
        }
    }
    Ok(())
}

/// Resolves an unquoted scalar. Numbers follow the same rules as in manifests.
fn resolve_plain(text: String) -> Result<Kind, Error> {
    let value = yaml::parse_plain(&text).map_err(Error::new)?;
    let is_float = || text.contains(['.', 'e', 'E']) && !text.contains(['x', 'X']);
    Ok(match (value.as_bool(), value.as_i64(), value.as_f64()) {
        _ if value.is_null() => Kind::Null,
        (Some(flag), ..) if text.eq_ignore_ascii_case(&flag.to_string()) => Kind::Bool(flag),
        (_, Some(number), _) if !is_float() => Kind::Int(number),
        (_, _, Some(number)) if is_float() || value.is_f64() => Kind::Float(number),
        _ => Kind::String(text),
    })
}
