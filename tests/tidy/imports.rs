//! Builds the import graph of a crate's source files. Every path is followed through re-exports to the file that
//! defines the item. Inline test modules are ignored.

use proc_macro2::{Delimiter, Group, TokenStream, TokenTree};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// The files of a crate, each with the files that it imports from.
pub type Imports = BTreeMap<PathBuf, BTreeSet<PathBuf>>;

/// A module's path from the crate root.
type ModulePath = Vec<String>;

#[derive(Default)]
struct Module {
    file: PathBuf,
    defined: BTreeSet<String>,
    /// The paths that `use` imports, by local name.
    aliases: BTreeMap<String, Vec<String>>,
    /// The modules imported with a glob.
    globs: Vec<Vec<String>>,
    /// Every path in the module, except re-exports.
    paths: BTreeSet<Vec<String>>,
}

/// Reads a crate, starting at its root file.
pub fn read(root: &Path) -> Imports {
    let mut all = Crate::default();
    all.read_file(root, Vec::new());
    all.imports()
}

/// The groups of files that import each other, directly or indirectly; largest first.
pub fn cycles(imports: &Imports) -> Vec<BTreeSet<PathBuf>> {
    let reached = |from: &PathBuf| {
        let mut seen = BTreeSet::new();
        let mut open = vec![from];
        while let Some(file) = open.pop() {
            for next in imports.get(file).into_iter().flatten() {
                if seen.insert(next) {
                    open.push(next);
                }
            }
        }
        seen
    };
    let all: BTreeMap<_, _> = imports.keys().map(|file| (file, reached(file))).collect();
    let circle = |file: &PathBuf| {
        let back = |other: &&&PathBuf| all.get(**other).is_some_and(|of| of.contains(file));
        all[file].iter().filter(back).map(|other| (*other).clone()).collect::<BTreeSet<_>>()
    };
    let found: BTreeSet<_> = imports.keys().map(circle).filter(|found| found.len() > 1).collect();
    let mut found: Vec<_> = found.into_iter().collect();
    found.sort_by_key(|circle| std::cmp::Reverse(circle.len()));
    found
}

#[derive(Default)]
struct Crate {
    modules: BTreeMap<ModulePath, Module>,
}

impl Crate {
    fn read_file(&mut self, file: &Path, place: ModulePath) {
        let text = std::fs::read_to_string(file).unwrap_or_else(|e| panic!("{file:?}: {e}"));
        let tokens: TokenStream = text.parse().unwrap_or_else(|e| panic!("{file:?}: {e}"));
        self.read_module(file, place, tokens);
    }

    fn read_module(&mut self, file: &Path, place: ModulePath, tokens: TokenStream) {
        let mut module = Module { file: file.to_owned(), ..Module::default() };
        let tokens: Vec<TokenTree> = tokens.into_iter().collect();
        let mut at = 0;
        let mut plain = Vec::new();
        let mut is_test = false;
        let mut own_path = None;
        let mut is_public = false;
        while let Some(token) = tokens.get(at) {
            at += 1;
            match (token, word(tokens.get(at))) {
                (TokenTree::Punct(hash), _) if hash.as_char() == '#' => {
                    if let Some(TokenTree::Group(attribute)) = tokens.get(at) {
                        let text = attribute.to_string().replace(' ', "");
                        is_test |= text == "[cfg(test)]";
                        let path =
                            text.strip_prefix("[path=\"").and_then(|t| t.strip_suffix("\"]"));
                        own_path = path.map(str::to_owned).or(own_path);
                        at += 1;
                    }
                    continue;
                }
                _ if is_test => {
                    at = end_of_item(&tokens, at - 1);
                }
                (TokenTree::Ident(key), _) if key == "pub" => {
                    is_public = true;
                    at += usize::from(is_group(tokens.get(at), Delimiter::Parenthesis));
                    continue;
                }
                (TokenTree::Ident(key), Some(name)) if key == "mod" => {
                    let inner = [place.clone(), vec![name.clone()]].concat();
                    match tokens.get(at + 1) {
                        Some(TokenTree::Group(body)) => {
                            self.read_module(file, inner, body.stream());
                        }
                        _ => self.read_file(&file_of(file, &place, &name, own_path.take()), inner),
                    }
                    at += 2;
                }
                (TokenTree::Ident(key), _) if key == "use" => {
                    let end = end_of_item(&tokens, at);
                    module.take_use(&tokens[at..end], is_public);
                    at = end;
                }
                (TokenTree::Ident(key), Some(name)) if defines(&key.to_string()) => {
                    module.defined.insert(name);
                }
                (TokenTree::Ident(key), _) if key == "macro_rules" => {
                    module.defined.extend(word(tokens.get(at + 1)));
                }
                (TokenTree::Group(group), _) => module.look_into(group),
                _ => plain.push(token.clone()),
            }
            is_test = false;
            own_path = None;
            is_public = false;
        }
        module.take_paths(&plain);
        self.modules.insert(place, module);
    }

    fn imports(&self) -> Imports {
        let mut imports = Imports::new();
        for (place, module) in &self.modules {
            let named = imports.entry(module.file.clone()).or_default();
            let files = module.paths.iter().filter_map(|path| self.find(place, path, 0));
            named.extend(files.filter(|file| *file != module.file));
        }
        imports
    }

    /// The file that defines the item at `path`, resolved from a module. `None` for items outside the crate.
    fn find(&self, from: &ModulePath, path: &[String], depth: usize) -> Option<PathBuf> {
        let (first, mut rest) = path.split_first()?;
        let mut place = match first.as_str() {
            "crate" => ModulePath::new(),
            "self" => from.clone(),
            "super" => from[..from.len().checked_sub(1)?].to_vec(),
            _ => {
                let module = &self.modules[from];
                let is_here = module.aliases.contains_key(first)
                    || self.modules.contains_key(&[from.clone(), vec![first.clone()]].concat());
                if !is_here {
                    return None;
                }
                rest = path;
                from.clone()
            }
        };
        while let Some((name, after)) = rest.split_first() {
            if name == "super" {
                place.pop();
                rest = after;
                continue;
            }
            let inner = [place.clone(), vec![name.clone()]].concat();
            let module = self.modules.get(&place)?;
            if self.modules.contains_key(&inner) {
                place = inner;
                rest = after;
            } else if module.defined.contains(name) {
                break;
            } else if let Some(alias) = module.aliases.get(name)
                && depth < 8
            {
                return self.find(&place, &[alias.clone(), after.to_vec()].concat(), depth + 1);
            } else {
                let named = |glob: &Vec<String>| {
                    let file = self.find(&place, glob, depth + 1)?;
                    let mut defining = self.modules.values().filter(|m| m.file == file);
                    defining.any(|module| module.defined.contains(name)).then_some(file)
                };
                let through_glob =
                    if depth < 8 { module.globs.iter().find_map(named) } else { None };
                return through_glob.or_else(|| Some(module.file.clone()));
            }
        }
        self.modules.get(&place).map(|module| module.file.clone())
    }
}

impl Module {
    fn look_into(&mut self, group: &Group) {
        let tokens: Vec<TokenTree> = group.stream().into_iter().collect();
        let mut at = 0;
        let mut plain = Vec::new();
        while let Some(token) = tokens.get(at) {
            at += 1;
            match token {
                TokenTree::Group(group) => self.look_into(group),
                TokenTree::Ident(key) if key == "use" => {
                    let end = end_of_item(&tokens, at);
                    self.take_use(&tokens[at..end], false);
                    at = end;
                    continue;
                }
                _ => {}
            }
            plain.push(token.clone());
        }
        self.take_paths(&plain);
    }

    /// Records paths of at least two segments.
    fn take_paths(&mut self, tokens: &[TokenTree]) {
        let mut path: Vec<String> = Vec::new();
        let mut at = 0;
        while at < tokens.len() {
            match word(tokens.get(at)) {
                Some(name) => {
                    path.push(name);
                    at += 1;
                    if is_colons(tokens, at) {
                        at += 2;
                        continue;
                    }
                }
                None => at += 1,
            }
            if path.len() > 1 {
                self.paths.insert(path.clone());
            }
            path.clear();
        }
    }

    fn take_use(&mut self, tree: &[TokenTree], is_public: bool) {
        let mut found = Vec::new();
        leaves(tree, &[], &mut found);
        for (mut path, alias) in found {
            if path.last().is_some_and(|last| last == "*") {
                path.pop();
                self.globs.push(path.clone());
            } else {
                if path.last().is_some_and(|last| last == "self") {
                    path.pop();
                }
                let name = alias.or_else(|| path.last().cloned());
                self.aliases.extend(name.map(|name| (name, path.clone())));
            }
            if !is_public {
                self.paths.insert(path);
            }
        }
    }
}

/// Collects the paths of a `use` tree, each with the name that it is imported as.
fn leaves(tree: &[TokenTree], before: &[String], found: &mut Vec<(Vec<String>, Option<String>)>) {
    let parts = tree.split(|token| matches!(token, TokenTree::Punct(p) if p.as_char() == ','));
    for part in parts.filter(|part| !part.is_empty()) {
        let mut path = before.to_vec();
        let mut alias = None;
        let mut tokens = part.iter();
        while let Some(token) = tokens.next() {
            match token {
                TokenTree::Ident(key) if key == "as" => {
                    alias = word(tokens.next());
                }
                TokenTree::Ident(name) => path.push(name.to_string()),
                TokenTree::Punct(star) if star.as_char() == '*' => path.push("*".into()),
                TokenTree::Group(group) => {
                    let inner: Vec<TokenTree> = group.stream().into_iter().collect();
                    leaves(&inner, &path, found);
                    path.clear();
                }
                _ => {}
            }
        }
        if !path.is_empty() {
            found.push((path, alias));
        }
    }
}

fn word(token: Option<&TokenTree>) -> Option<String> {
    match token {
        Some(TokenTree::Ident(word)) => Some(word.to_string()),
        _ => None,
    }
}

fn is_group(token: Option<&TokenTree>, delimiter: Delimiter) -> bool {
    matches!(token, Some(TokenTree::Group(group)) if group.delimiter() == delimiter)
}

fn is_colons(tokens: &[TokenTree], at: usize) -> bool {
    let is_colon = |at| matches!(tokens.get(at), Some(TokenTree::Punct(p)) if p.as_char() == ':');
    is_colon(at) && is_colon(at + 1)
}

fn defines(key: &str) -> bool {
    ["fn", "struct", "enum", "trait", "type", "const", "static", "union"].contains(&key)
}

/// The index after the semicolon or braces that end the item starting at `from`.
fn end_of_item(tokens: &[TokenTree], from: usize) -> usize {
    let ends = |token: &TokenTree| {
        matches!(token, TokenTree::Punct(p) if p.as_char() == ';')
            || is_group(Some(token), Delimiter::Brace)
    };
    tokens[from..].iter().position(ends).map_or(tokens.len(), |length| from + length + 1)
}

/// The path of a module's file: beside its parent's file, or in a directory named after the parent.
fn file_of(parent: &Path, place: &ModulePath, name: &str, own_path: Option<String>) -> PathBuf {
    let beside = parent.parent().expect("a directory");
    if let Some(path) = own_path {
        return beside.join(path);
    }
    let stem = parent.file_stem().and_then(|stem| stem.to_str());
    let dir = match stem {
        Some("mod" | "lib" | "main") => beside.to_owned(),
        _ if place.is_empty() => beside.to_owned(),
        _ => beside.join(stem.unwrap_or_default()),
    };
    let file = dir.join(format!("{name}.rs"));
    if file.exists() { file } else { dir.join(name).join("mod.rs") }
}
