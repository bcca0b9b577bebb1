//! The state that all stages of one load share: files, warnings and the limit on size.

use crate::error::{Error, Location};
use crate::files::Files;
use rkube_api::terminal::escape;
use rkube_api::text::{self, NotText};
use std::collections::{BTreeSet, HashSet};
use std::path::Path;

/// The limit on all data that a load reads and produces. Aliases, variables, port ranges, `extends` and `include` can
/// each turn a few lines into far more.
const MAX_TOTAL_MIB: usize = 128;
/// The size that a file counts for besides its content, which limits the number of reads.
const FILE_OVERHEAD: usize = 16 << 10;
/// The number of unset variables that an error names.
const MAX_NAMED_VARIABLES: usize = 8;

pub struct Context<'a> {
    pub files: &'a dyn Files,
    pub warnings: Vec<String>,
    working_dir: &'a Path,
    warned: HashSet<String>,
    unset: BTreeSet<String>,
    used: usize,
}

impl<'a> Context<'a> {
    pub fn new(files: &'a dyn Files, working_dir: &'a Path) -> Self {
        let (warnings, warned, unset) = Default::default();
        Context { files, warnings, working_dir, warned, unset, used: 0 }
    }

    /// Counts bytes against the limit.
    pub fn charge(&mut self, bytes: usize) -> Result<(), Error> {
        self.used = self.used.saturating_add(bytes);
        if self.used > MAX_TOTAL_MIB << 20 {
            return Err(Error::new(format!(
                "the project expands to more than {MAX_TOTAL_MIB} MiB; \
                 reduce its aliases, variables, port ranges or included files"
            )));
        }
        Ok(())
    }

    /// Records a warning. A repeated message is reported only for its first location.
    pub fn warn(&mut self, at: &Location, message: impl Into<String>) {
        let message = escape(&message.into());
        if !self.warned.contains(&message) {
            self.warnings.push(format!("{at}: {message}"));
            self.warned.insert(message);
        }
    }

    pub fn warn_unset(&mut self, at: &Location, name: &str) {
        self.warn(at, format!("The {name:?} variable is not set. Defaulting to a blank string."));
        self.unset.insert(name.into());
    }

    /// Adds the unset variables to an error, since a missing `.env` file is a common cause of invalid values.
    pub fn explain(&self, mut error: Error) -> Error {
        let mut names: Vec<_> =
            self.unset.iter().take(MAX_NAMED_VARIABLES).map(String::as_str).collect();
        if self.unset.len() > names.len() {
            names.push("...");
        }
        if !names.is_empty() {
            error.message += &format!(" (variables that are not set: {})", names.join(", "));
        }
        error
    }

    /// The location of a file's first line.
    pub fn start_of(&self, path: &Path) -> Location {
        let relative = path.strip_prefix(self.working_dir).ok();
        let path = relative.filter(|relative| *relative != Path::new("")).unwrap_or(path);
        Location { file: path.to_string_lossy().into(), line: 1 }
    }

    /// Reads a text file.
    pub fn read(&mut self, path: &Path) -> Result<String, Error> {
        let bytes = self.read_bytes(path)?;
        text::decode(&bytes).map_err(|e| self.start_of(path).on_line(e.line).error(NotText::CAUSE))
    }

    fn read_bytes(&mut self, path: &Path) -> Result<Vec<u8>, Error> {
        let start = self.start_of(path);
        let bytes = self.files.read(path);
        let bytes = bytes.map_err(|e| Error::new(format!("cannot read {}: {e}", start.file)))?;
        self.charge(FILE_OVERHEAD + bytes.len())?;
        Ok(bytes)
    }
}
