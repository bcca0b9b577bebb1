//! Lexical operations on `/`-separated paths inside an image or a context.

use crate::expand::UNKNOWN;

/// The absolute form of a path, without empty, `.` or `..` components. `..` stops at the root.
pub fn clean(path: &str) -> String {
    let mut components = Vec::<&str>::new();
    for component in path.split('/') {
        match component {
            "" | "." => {}
            // An unknown value may stand for any number of components, so the result must stay unknown.
            ".." => drop(components.pop_if(|last| !last.contains(UNKNOWN))),
            name => components.push(name),
        }
    }
    format!("/{}", components.join("/"))
}

/// The cleaned `path`, which starts at `base` unless it is absolute.
pub fn join(base: &str, path: &str) -> String {
    if path.starts_with('/') { clean(path) } else { clean(&format!("{base}/{path}")) }
}

/// The last component of the cleaned path; `None` for the root.
pub(crate) fn file_name(path: &str) -> Option<String> {
    clean(path).rsplit('/').next().filter(|name| !name.is_empty()).map(Into::into)
}

/// Whether `..` leads a relative path out of the directory in which it starts.
pub(crate) fn leaves_base(path: &str) -> bool {
    let depth = path.split('/').try_fold(0_usize, |depth, component| match component {
        "" | "." => Some(depth),
        ".." => depth.checked_sub(1),
        _ => Some(depth + 1),
    });
    depth.is_none()
}
