//! Mounts in memory. As in Docker, they permit neither programs, set-ID bits nor devices unless an option does.

use crate::model::TmpfsOptions;
use crate::mounts::{Resolved, Source};
use crate::object::{bytes, compact};
use crate::report::Key;
use rkube_api::extensions::docker::{MAX_ID, MAX_MODE, Tmpfs};
use serde_json::{Value, json};

/// They restrict nothing, and have no effect on an `emptyDir`.
const IGNORED_OPTIONS: [&str; 12] = [
    "async",
    "sync",
    "dirsync",
    "atime",
    "noatime",
    "diratime",
    "nodiratime",
    "relatime",
    "norelatime",
    "strictatime",
    "nostrictatime",
    "mpol",
];

/// The volume source.
pub(crate) fn volume(size: Option<i64>) -> Value {
    let limit = size.filter(|size| *size > 0).map(bytes);
    json!({"emptyDir": compact(json!({"medium": "Memory", "sizeLimit": limit}))})
}

/// An entry of `volumes` with the type `tmpfs`.
pub(crate) fn of_mount(options: &TmpfsOptions, key: &Key) -> Resolved {
    let mode = options.mode.map(|mode| mode.0);
    if mode.is_some_and(|mode| mode > MAX_MODE) {
        key.at("tmpfs").at("mode").reject("expected a mode of at most 07777");
    }
    let source = Source::Memory(options.size.map(|size| size.0));
    Resolved { tmpfs: Some(Tmpfs { mode, ..Tmpfs::default() }), ..source.into() }
}

/// The comma-separated options of an entry of `tmpfs`.
pub(crate) fn of_text(options: &str, key: &Key) -> Resolved {
    let mut size = None;
    let mut read_only = false;
    let mut tmpfs = Tmpfs::default();
    for option in options.split(',') {
        let (name, text) = option.split_once('=').unwrap_or((option, ""));
        let number = |radix: u32, max: u32, expected: &str| {
            let number = u32::from_str_radix(text, radix).ok().filter(|number| *number <= max);
            if number.is_none() {
                key.reject(format!("invalid {name} {text:?}; expected {expected}"));
            }
            number
        };
        match name {
            "" | "defaults" => {}
            "ro" | "rw" => read_only = name == "ro",
            "exec" | "noexec" => tmpfs.exec = name == "exec",
            "suid" | "nosuid" => tmpfs.suid = name == "suid",
            "dev" | "nodev" => tmpfs.dev = name == "dev",
            "mode" => tmpfs.mode = number(8, MAX_MODE, "up to four octal digits"),
            "uid" => tmpfs.uid = number(10, MAX_ID, "a number"),
            "gid" => tmpfs.gid = number(10, MAX_ID, "a number"),
            "size" => {
                size = rkube_api::size::parse(text).ok().map(u64::cast_signed);
                if size.is_none() {
                    key.reject(format!(
                        "invalid size {text:?}; expected a number with `k`, `m` or `g`"
                    ));
                }
            }
            _ if IGNORED_OPTIONS.contains(&name) => key.warn(format!("`{name}` is ignored")),
            _ => key.reject(format!("the option {name:?} is not supported; remove it")),
        }
    }
    Resolved { read_only, tmpfs: Some(tmpfs), ..Source::Memory(size).into() }
}
