//! Rejections and warnings, each with the key, file and line that it concerns.

use rkube_compose_loader::Project;
use std::cell::RefCell;
use std::fmt;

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
}

/// A key about which diagnostics can be reported.
#[derive(Clone)]
pub(crate) struct Key<'a> {
    report: &'a Report<'a>,
    path: Vec<String>,
}

impl<'a> Report<'a> {
    pub fn new(project: &'a Project) -> Self {
        Report { project, rejections: RefCell::default(), warnings: RefCell::default() }
    }

    /// The top level of the project.
    pub fn root(&'a self) -> Key<'a> {
        Key { report: self, path: Vec::new() }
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

    pub fn reject(&self, message: impl Into<String>) {
        self.add(&self.report.rejections, message.into());
    }

    pub fn warn(&self, message: impl Into<String>) {
        self.add(&self.report.warnings, message.into());
    }

    /// Whether this key or one below it was rejected.
    pub fn is_rejected(&self) -> bool {
        let prefix = format!("{}.", self.path.join("."));
        self.report.rejections.borrow().iter().any(|d| format!("{}.", d.key).starts_with(&prefix))
    }

    fn add(&self, list: &RefCell<Vec<Diagnostic>>, message: String) {
        let path = Vec::from_iter(self.path.iter().map(String::as_str));
        let location = self.report.project.location(&path).map(|location| location.to_string());
        let diagnostic = Diagnostic { location, key: path.join("."), message, repeats: 0 };
        let mut list = list.borrow_mut();
        if !list.contains(&diagnostic) {
            list.push(diagnostic);
        }
    }
}
