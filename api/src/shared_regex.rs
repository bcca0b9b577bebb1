//! Compiles each regular expression of the routes once, for as long as it is in use.
//!
//! Every change of a route rebuilds the whole routing table, while the previous table still has its expressions.

use regex::{Error, Regex};
use std::collections::HashMap;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, Weak};

/// By source and size limit.
type Compiled = HashMap<(String, usize), Weak<Regex>>;

fn compiled() -> MutexGuard<'static, Compiled> {
    static COMPILED: LazyLock<Mutex<Compiled>> = LazyLock::new(Mutex::default);
    COMPILED.lock().expect("no holder panics")
}

/// Compiles an expression in Go's syntax with a size limit in bytes, unless it is in use.
///
/// # Errors
/// Fails if the expression is invalid or too large.
pub(crate) fn compile(text: &str, max_size: usize) -> Result<Arc<Regex>, Error> {
    let key = (text.to_owned(), max_size);
    if let Some(regex) = compiled().get(&key).and_then(Weak::upgrade) {
        return Ok(regex);
    }
    let regex = Arc::new(crate::regexp::compile(text, max_size)?);
    let mut all = compiled();
    if all.len() == all.capacity() {
        all.retain(|_, regex| regex.strong_count() > 0);
        // As many expressions can be added before the next search as have remained.
        let remaining = all.len();
        all.reserve(remaining);
    }
    all.insert(key, Arc::downgrade(&regex));
    Ok(regex)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX_SIZE: usize = 64 << 10;

    #[test]
    fn an_expression_in_use_is_shared_under_the_same_limit() {
        let first = compile("^/shared/[a-z]{20}", MAX_SIZE).unwrap();
        assert!(Arc::ptr_eq(&first, &compile("^/shared/[a-z]{20}", MAX_SIZE).unwrap()));
        assert!(compile("^/shared/[a-z]{20}", 100).is_err());
    }

    #[test]
    fn unused_expressions_are_forgotten() {
        for number in 0..2000 {
            compile(&format!("unused{number}"), MAX_SIZE).unwrap();
        }
        let count = compiled().keys().filter(|(text, _)| text.starts_with("unused")).count();
        assert!(count < 1000, "{count}");
    }
}
