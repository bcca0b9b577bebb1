//! Repository rules that can be checked automatically: allowed dependencies between crates, file size, language, and
//! that the mutants still apply.

mod annotations;
mod ci_cache;
mod commit;
mod density;
mod imports;
mod install_script;
mod keys;
mod language;
mod layers;
mod links;
mod messages;

use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

/// For each workspace crate, the workspace crates that it may depend on.
const ALLOWED_DEPENDENCIES: &[(&str, &[&str])] = &[
    ("rkube-api", &["rkube-cel", "rkube-primitives"]),
    (
        "rkube-builder",
        &[
            "rkube-api",
            "rkube-cri",
            "rkube-dockerfile",
            "rkube-process",
            "rkube-proto",
            "rkube-transport",
        ],
    ),
    ("rkube-dockerfile", &["rkube-api"]),
    ("rkube-compose-loader", &["rkube-api"]),
    ("rkube-compose-planner", &["rkube-api", "rkube-compose-loader"]),
    ("rkube-cel", &["rkube-primitives"]),
    ("rkube-primitives", &[]),
    ("rkube-wire", &["rkube-api"]),
    ("rkube-why", &["rkube-api", "rkube-wire"]),
    (
        "rkube-plan",
        &[
            "rkube-api",
            "rkube-apiserver",
            "rkube-controller",
            "rkube-wire",
            "rkube-runtime",
            "rkube-scheduler",
        ],
    ),
    (
        "rkube-console",
        &[
            "rkube-api",
            "rkube-compose-planner",
            "rkube-kubectl",
            "rkube-cli",
            "rkube-process",
            "rkube-wire",
            "rkube-streaming",
            "rkube-why",
        ],
    ),
    ("rkube-client", &["rkube-api", "rkube-transport"]),
    ("rkube-archive", &[]),
    ("rkube-commit", &[]),
    ("rkube-process", &[]),
    ("rkube-proto", &[]),
    ("rkube-etcd-api", &[]),
    ("rkube-sim", &[]),
    ("rkube-testing", &["rkube-api", "rkube-transport"]),
    ("rkube-tidy", &[]),
    ("rkube-transport", &[]),
    ("rkube-upstream", &[]),
    ("rkube-workspace-hack", &[]),
    ("rkube-streaming", &[]),
    ("rkube-net", &["rkube-api", "rkube-process"]),
    ("rkube-hollow", &["rkube-api", "rkube-process", "rkube-runtime", "rkube-transport"]),
    (
        "rkube-ingress",
        &["rkube-api", "rkube-net", "rkube-process", "rkube-wire", "rkube-transport"],
    ),
    ("rkube-store", &["rkube-api", "rkube-proto"]),
    (
        "rkube-peer",
        &["rkube-api", "rkube-store", "rkube-process", "rkube-proto", "rkube-transport"],
    ),
    ("rkube-cri", &["rkube-proto"]),
    ("rkube-csi-driver", &["rkube-api", "rkube-proto"]),
    ("rkube-device-driver", &["rkube-proto"]),
    ("rkube-runtime", &["rkube-api", "rkube-process"]),
    (
        "rkube-apiserver",
        &[
            "rkube-api",
            "rkube-cel",
            "rkube-process",
            "rkube-wire",
            "rkube-store",
            "rkube-streaming",
            "rkube-transport",
        ],
    ),
    (
        "rkube-admin",
        &[
            "rkube-api",
            "rkube-apiserver",
            "rkube-client",
            "rkube-cri",
            "rkube-peer",
            "rkube-process",
            "rkube-runtime",
            "rkube-wire",
        ],
    ),
    ("rkube-standby", &["rkube-api", "rkube-wire"]),
    (
        "rkube-storage",
        &[
            "rkube-api",
            "rkube-process",
            "rkube-wire",
            "rkube-runtime",
            "rkube-standby",
            "rkube-streaming",
        ],
    ),
    (
        "rkube-notify",
        &[
            "rkube-api",
            "rkube-client",
            "rkube-process",
            "rkube-runtime",
            "rkube-wire",
            "rkube-transport",
            "rkube-why",
        ],
    ),
    ("rkube-doctor", &["rkube-kubelet", "rkube-net", "rkube-process"]),
    (
        "rkube-up",
        &[
            "rkube-admin",
            "rkube-api",
            "rkube-doctor",
            "rkube-hollow",
            "rkube-kubelet",
            "rkube-net",
            "rkube-node",
            "rkube-process",
            "rkube-runtime",
            "rkube-transport",
        ],
    ),
    (
        "rkube-install",
        &[
            "rkube-admin",
            "rkube-api",
            "rkube-doctor",
            "rkube-kubelet",
            "rkube-node",
            "rkube-process",
            "rkube-up",
        ],
    ),
    ("rkube-controller", &["rkube-api", "rkube-runtime", "rkube-transport"]),
    ("rkube-scheduler", &["rkube-api", "rkube-cel", "rkube-wire", "rkube-runtime"]),
    (
        "rkube-kubelet",
        &[
            "rkube-api",
            "rkube-archive",
            "rkube-builder",
            "rkube-cri",
            "rkube-net",
            "rkube-process",
            "rkube-proto",
            "rkube-wire",
            "rkube-runtime",
            "rkube-standby",
            "rkube-streaming",
            "rkube-transport",
        ],
    ),
    (
        "rkube-node",
        &[
            "rkube-client",
            "rkube-api",
            "rkube-cri",
            "rkube-ingress",
            "rkube-kubelet",
            "rkube-net",
            "rkube-process",
            "rkube-wire",
            "rkube-runtime",
            "rkube-transport",
        ],
    ),
    (
        "rkube-kubectl",
        &[
            "rkube-api",
            "rkube-client",
            "rkube-cluster",
            "rkube-compose-cli",
            "rkube-dockerfile",
            "rkube-cli",
            "rkube-process",
            "rkube-wire",
            "rkube-streaming",
            "rkube-transport",
            "rkube-why",
        ],
    ),
    (
        "rkube-cluster",
        &["rkube-api", "rkube-cli", "rkube-client", "rkube-process", "rkube-why", "rkube-wire"],
    ),
    (
        "rkube-compose-cli",
        &[
            "rkube-api",
            "rkube-compose-loader",
            "rkube-compose-planner",
            "rkube-dockerfile",
            "rkube-cli",
            "rkube-process",
            "rkube-wire",
            "rkube-why",
        ],
    ),
    (
        "rkube-cli",
        &[
            "rkube-api",
            "rkube-archive",
            "rkube-client",
            "rkube-dockerfile",
            "rkube-process",
            "rkube-wire",
            "rkube-streaming",
            "rkube-transport",
            "rkube-why",
        ],
    ),
];

/// Crates that the pure (I/O-free) crates must not depend on.
const FORBIDDEN_API_DEPENDENCIES: &[&str] =
    &["tokio", "tonic", "sled", "raft", "rand", "hyper", "kube"];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

fn metadata() -> Value {
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--format-version=1", "--no-deps", "--offline"])
        .current_dir(root())
        .output()
        .expect("cargo metadata");
    serde_json::from_slice(&output.stdout).expect("cargo metadata prints JSON")
}

/// The normal dependencies of each crate.
fn dependencies() -> BTreeMap<String, Vec<String>> {
    dependencies_where(|_| true)
}

fn dependencies_where(include: fn(&Value) -> bool) -> BTreeMap<String, Vec<String>> {
    let metadata = metadata();
    let packages = metadata["packages"].as_array().expect("packages");
    let normal = |package: &Value| {
        let all = package["dependencies"].as_array().expect("dependencies").iter();
        let normal = all.filter(|d| d["kind"].is_null() && include(d));
        normal.map(|d| d["name"].as_str().unwrap().to_string()).collect()
    };
    packages.iter().map(|p| (p["name"].as_str().unwrap().to_string(), normal(p))).collect()
}

#[test]
fn crates_have_only_allowed_dependencies() {
    let dependencies = dependencies();
    for (name, may) in ALLOWED_DEPENDENCIES {
        let has = dependencies.get(*name).unwrap_or_else(|| panic!("{name} is gone"));
        for other in has.iter().filter(|d| d.starts_with("rkube-")) {
            assert!(may.contains(&other.as_str()), "{name} may not depend on {other}");
        }
    }
    let known = |name: &String| ALLOWED_DEPENDENCIES.iter().any(|(n, _)| n == name);
    for name in dependencies.keys().filter(|n| n.starts_with("rkube-")) {
        assert!(known(name), "add {name} to ALLOWED_DEPENDENCIES");
    }
}

#[test]
fn top_level_directories_form_no_cycle() {
    let metadata = metadata();
    let root = root().canonicalize().expect("the repository");
    let directory = |path: &Value| {
        let relative = Path::new(path.as_str()?).strip_prefix(&root).ok()?;
        relative.iter().next().map(PathBuf::from)
    };
    let mut uses = imports::Imports::new();
    for package in metadata["packages"].as_array().expect("packages") {
        let all = package["dependencies"].as_array().expect("dependencies").iter();
        let used = all.filter(|d| d["kind"].is_null()).filter_map(|d| directory(&d["path"]));
        uses.entry(directory(&package["manifest_path"]).expect("a member"))
            .or_default()
            .extend(used);
    }
    assert!(uses[Path::new("console")].contains(Path::new("kubectl")));
    assert_eq!(imports::cycles(&uses), []);
}

/// A library that is missing there may change the features of others, and then `cargo test -p` rebuilds everything.
#[test]
fn every_library_is_in_the_workspace_hack() {
    let dependencies = dependencies();
    let known = &dependencies["rkube-workspace-hack"];
    // Linux builds of the binaries do not contain these.
    let exempt = ["crossterm_winapi", "kube-runtime"];
    for (name, has) in &dependencies {
        for library in has.iter().filter(|d| !d.starts_with("rkube-")) {
            assert!(
                known.contains(library) || exempt.contains(&library.as_str()),
                "{library} of {name} belongs in workspace-hack"
            );
        }
    }
}

/// With a feature that only one package's tests enable, `make test` builds the library and all its users twice.
#[test]
fn every_package_requests_the_same_features_of_a_library() {
    let metadata = metadata();
    let mut known = BTreeMap::new();
    for package in metadata["packages"].as_array().expect("packages") {
        for library in package["dependencies"].as_array().expect("dependencies") {
            let name = &library["name"];
            let features = &library["features"];
            let first = *known.entry([name.as_str(), library["req"].as_str()]).or_insert(features);
            assert_eq!(first, features, "set the features of {name} in the workspace's Cargo.toml");
        }
    }
}

/// On macOS and Windows, `cargo build --bin rkubectl` builds only the platform-independent dependencies of the root
/// package.
#[test]
fn rkubectl_has_no_linux_only_dependency() {
    let dependencies = dependencies_where(|dependency| dependency["target"].is_null());
    let mut pending = vec!["rkube"];
    let mut needed = BTreeSet::new();
    while let Some(name) = pending.pop() {
        let direct = dependencies.get(name).into_iter().flatten().map(String::as_str);
        pending.extend(direct.filter(|name| needed.insert(*name)));
    }
    assert!(needed.contains("rkube-process"), "{needed:?}");
    for name in ["nix", "netlink-sys", "rkube-net", "rkube-store", "rkube-workspace-hack"] {
        assert!(!needed.contains(name), "rkubectl depends on {name}");
    }
}

#[test]
fn api_crates_have_no_io_dependencies() {
    let dependencies = dependencies();
    for name in ["rkube-api", "rkube-cel", "rkube-primitives", "rkube-standby"] {
        let banned =
            dependencies[name].iter().find(|d| FORBIDDEN_API_DEPENDENCIES.contains(&d.as_str()));
        assert_eq!(banned, None, "{name} must stay free of I/O, clocks and randomness");
    }
}

fn sources(dir: &Path, found: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(dir).expect("a directory of the repository").flatten() {
        let path = entry.path();
        let name = entry.file_name();
        if path.is_dir() && name != "target" && !name.to_string_lossy().starts_with('.') {
            sources(&path, found);
        } else if path.extension().is_some_and(|e| e == "rs") {
            found.push(path);
        }
    }
}

fn all_sources() -> Vec<PathBuf> {
    let mut found = Vec::new();
    sources(&root(), &mut found);
    assert!(found.len() > 50, "the sources are not where they should be");
    found
}

/// The relative path and the code of each file that is not a test, without its test module.
fn product_sources() -> impl Iterator<Item = (PathBuf, String)> {
    all_sources().into_iter().filter_map(|path| {
        let relative = path.strip_prefix(root()).unwrap().to_owned();
        let is_test = |part: &str| {
            ["tests", "testing", "sim", "simulation", "fuzz", "fuzzing"]
                .iter()
                .any(|word| part.trim_end_matches(".rs").ends_with(word))
        };
        if relative.iter().any(|part| is_test(&part.to_string_lossy())) {
            return None;
        }
        let mut code = std::fs::read_to_string(&path).unwrap();
        code.truncate(code.find("#[cfg(test)]\nmod tests {").unwrap_or(code.len()));
        Some((relative, code))
    })
}

#[test]
fn no_file_exceeds_800_lines() {
    for path in all_sources() {
        let lines = std::fs::read_to_string(&path).unwrap().lines().count();
        assert!(lines <= 800, "{} has {lines} lines: split it; the limit is 800", path.display());
    }
}

/// Lower the limit when the count falls.
#[test]
fn string_errors_do_not_spread() {
    const LIMIT: usize = 343;
    let has_string_error = |arguments: &&str| {
        let mut depth = 1;
        let end = arguments.find(|c| {
            depth += i32::from(c == '<') - i32::from(c == '>');
            depth == 0
        });
        end.is_some_and(|end| arguments[..end].ends_with(", String"))
    };
    let count = |path: &PathBuf| {
        let text = std::fs::read_to_string(path).unwrap().replace("->", "  ");
        let arguments = text.match_indices("Result<").map(|(at, start)| &text[at + start.len()..]);
        arguments.filter(has_string_error).count()
    };
    let count: usize = all_sources().iter().map(count).sum();
    assert!(
        count <= LIMIT,
        "{count} results have a String as their error: use an enum where a caller branches, and anyhow elsewhere"
    );
}

#[test]
fn every_file_has_a_module_header() {
    for path in all_sources() {
        let text = std::fs::read_to_string(&path).unwrap();
        assert!(text.starts_with("//!"), "{} does not begin with //!", path.display());
    }
}

/// `apt-get install containerd` would remove Docker's `containerd.io` package and stop everything that runs on it.
#[test]
fn package_script_never_removes_installed_packages() {
    use std::os::unix::fs::PermissionsExt;
    let dir = tempfile::tempdir().expect("a directory");
    let apt = dir.path().join("apt-get");
    let log = dir.path().join("log");
    let script = "#!/bin/sh\necho \"$@\" >> \"$LOG\"\ncase \"$*\" in\n\
        *--simulate*containerd) echo 'Remv containerd.io [1.7]' ;;\n\
        install*containerd*) exit 100 ;;\nesac\n";
    std::fs::write(&apt, script).expect("a script");
    std::fs::set_permissions(&apt, std::fs::Permissions::from_mode(0o755)).expect("its mode");
    let install = |needs: &[&str]| {
        let path = format!("{}:/usr/bin:/bin", dir.path().display());
        let mut script = Command::new(root().join("manifests/packages.sh"));
        let output = script.args(needs).env("PATH", path).env("LOG", &log).output();
        output.expect("the script runs")
    };
    assert!(install(&["sh:dash", "/bin/sh:dash"]).status.success());
    assert!(!log.exists(), "nothing was missing");
    assert!(install(&["rkube-lacks-this:bridge-tools"]).status.success());
    let rejected = install(&["rkube-lacks-this:containerd", "/rkube-lacks/that:containerd"]);
    assert!(!rejected.status.success());
    let stderr = String::from_utf8_lossy(&rejected.stderr);
    assert!(stderr.contains("containerd would replace containerd.io"), "{stderr}");
    let log = std::fs::read_to_string(log).expect("the log of apt-get calls");
    let installs: Vec<&str> = log.lines().filter(|line| line.starts_with("install")).collect();
    assert_eq!(installs.len(), 3, "{log}");
    for line in installs {
        assert!(line.contains("--no-remove") || line.contains("--simulate"), "{line}");
    }
}

#[test]
fn every_mutant_names_its_bug_and_applies() {
    let entries = std::fs::read_dir(root().join("tests/mutants")).expect("the mutants").flatten();
    let patches = entries.map(|entry| entry.path());
    let patches: Vec<_> = patches.filter(|p| p.extension().is_some_and(|e| e == "patch")).collect();
    assert!(patches.len() >= 20, "the mutants are not where they should be");
    for path in patches {
        let text = std::fs::read_to_string(&path).unwrap();
        assert!(text.starts_with("Upstream: "), "{} names no bug", path.display());
        let mut git = Command::new("git");
        let check = git.args(["apply", "--check"]).arg(&path).current_dir(root()).status();
        assert!(check.expect("git").success(), "{} does not apply", path.display());
    }
}
