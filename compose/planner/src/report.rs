//! Rejections and warnings, each with the key, file and line that it concerns.

use rkube_compose_loader::{Entry, Location, Project};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};

/// A problem with one key of a project.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Diagnostic {
    /// `FILE:LINE`, if a file has the key.
    pub location: Option<String>,
    /// The path of the key, such as `services.web.ports.0`.
    pub key: String,
    pub message: String,
    /// The number of further keys with the same warning.
    pub repeats: usize,
    /// The parts of `key`, which may contain dots themselves.
    path: Vec<String>,
}

impl fmt::Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(location) = &self.location {
            write!(f, "{location}: ")?;
        }
        write!(f, "{}", self.key.escape_debug())?;
        if self.repeats > 0 {
            write!(f, " (and {} more)", self.repeats)?;
        }
        write!(f, ": {}", self.message)
    }
}

/// Everything that prevents a project from running. It is displayed with one line for each.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("{}", Vec::from_iter(.0.iter().map(Diagnostic::to_string)).join("\n"))]
pub struct Rejections(pub Vec<Diagnostic>);

/// Collects the diagnostics of a project.
pub(crate) struct Report<'a> {
    project: &'a Project,
    rejections: RefCell<Vec<Diagnostic>>,
    warnings: RefCell<Vec<Diagnostic>>,
    /// The paths that were needed, and that [`Project::mounted`] lacks.
    unread: RefCell<BTreeSet<PathBuf>>,
}

/// A key about which diagnostics can be reported.
#[derive(Clone)]
pub(crate) struct Key<'a> {
    report: &'a Report<'a>,
    path: Vec<String>,
    /// The location of a key that is not in a Compose file.
    location: Option<Location>,
}

impl<'a> Report<'a> {
    pub fn new(project: &'a Project) -> Self {
        let (rejections, warnings, unread) = Default::default();
        Report { project, rejections, warnings, unread }
    }

    pub fn unread_paths(&self) -> BTreeSet<PathBuf> {
        self.unread.take()
    }

    /// The top level of the project.
    pub fn root(&'a self) -> Key<'a> {
        Key { report: self, path: Vec::new(), location: None }
    }

    /// Removes what was reported about the keys whose paths `is_withdrawn` accepts.
    pub fn withdraw_where(&self, is_withdrawn: impl Fn(&[String]) -> bool) {
        for list in [&self.rejections, &self.warnings] {
            list.borrow_mut().retain(|diagnostic| !is_withdrawn(&diagnostic.path));
        }
    }

    /// The result and the warnings, unless something was rejected. Equal warnings are merged.
    pub fn finish<T>(&self, result: Option<T>) -> Result<(T, Vec<Diagnostic>), Rejections> {
        let rejections = self.rejections.take();
        let result = match result {
            Some(result) if rejections.is_empty() => result,
            _ => return Err(Rejections(rejections)),
        };
        let mut merged = Vec::<Diagnostic>::new();
        for warning in self.warnings.take() {
            match merged.iter_mut().find(|first| first.message == warning.message) {
                Some(first) => first.repeats += 1,
                None => merged.push(warning),
            }
        }
        Ok((result, merged))
    }
}

impl<'a> Key<'a> {
    /// A key or an index below this key.
    pub fn at(&self, child: impl ToString) -> Key<'a> {
        let mut key = self.clone();
        key.path.push(child.to_string());
        key
    }

    /// The items of the list `child`, each with its key.
    pub fn items<'i, T>(&self, child: &str, list: &'i [T]) -> Vec<(Key<'a>, &'i T)> {
        list.iter().enumerate().map(|(index, item)| (self.at(child).at(index), item)).collect()
    }

    /// A key of another file than a Compose file.
    pub fn in_file(&self, location: &Location, name: &str) -> Key<'a> {
        Key { report: self.report, path: vec![name.into()], location: Some(location.clone()) }
    }

    pub fn project(&self) -> &'a Project {
        self.report.project
    }

    /// What a path of the client holds. `None` if it has not been read, which the report records.
    pub fn mounted(&self, path: &Path) -> Option<&'a Entry> {
        let entry = self.project().mounted.get(path);
        if entry.is_none() {
            self.report.unread.borrow_mut().insert(path.into());
        }
        entry
    }

    pub fn reject(&self, message: impl Into<String>) {
        self.add(&self.report.rejections, message.into());
    }

    pub fn warn(&self, message: impl Into<String>) {
        self.add(&self.report.warnings, message.into());
    }

    /// Whether this key or one below it was rejected.
    pub fn is_rejected(&self) -> bool {
        self.report.rejections.borrow().iter().any(|rejection| self.contains(rejection))
    }

    /// Removes what was reported about the keys in this one, of which none takes effect.
    pub fn withdraw(&self) {
        self.report.withdraw_where(|path| path.starts_with(&self.path));
    }

    fn contains(&self, diagnostic: &Diagnostic) -> bool {
        diagnostic.path.starts_with(&self.path)
    }

    fn add(&self, list: &RefCell<Vec<Diagnostic>>, message: String) {
        let path = Vec::from_iter(self.path.iter().map(String::as_str));
        let location = self.location.clone().or_else(|| self.project().location(&path));
        let diagnostic = Diagnostic {
            location: location.map(|location| location.to_string()),
            key: path.join("."),
            message,
            repeats: 0,
            path: self.path.clone(),
        };
        let mut list = list.borrow_mut();
        if !list.contains(&diagnostic) {
            list.push(diagnostic);
        }
    }
}
