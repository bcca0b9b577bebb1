//! Protection from the kernel's OOM killer.

use std::path::Path;
use std::{fs, io};

/// The `oom_score_adj` of upstream's kubelet: below that of every pod, but not exempt.
pub const SCORE_ADJUSTMENT: i32 = -999;

/// Lowers the `oom_score_adj` of this process and its future children. A negative value is the
/// administrator's choice and is kept.
///
/// # Errors
/// `PermissionDenied` without `CAP_SYS_RESOURCE`.
pub fn protect() -> io::Result<()> {
    lower(Path::new("/proc/self/oom_score_adj"))
}

fn lower(file: &Path) -> io::Result<()> {
    if fs::read_to_string(file)?.starts_with('-') {
        return Ok(());
    }
    fs::write(file, SCORE_ADJUSTMENT.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_score_is_lowered_unless_it_is_negative() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (before, after) in [("0\n", "-999"), ("200\n", "-999"), ("-500\n", "-500\n")] {
            fs::write(&file, before).unwrap();
            lower(file.path()).unwrap();
            assert_eq!(fs::read_to_string(&file).unwrap(), after);
        }
    }
}
