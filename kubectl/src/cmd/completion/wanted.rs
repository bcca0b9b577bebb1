//! Decides which kinds of completion apply at the cursor. Pure.

use super::line::Line;
use clap::Arg;

const ROLLOUT_KINDS: &[&str] = &["daemonset", "deployment", "statefulset"];
const SCALABLE_KINDS: &[&str] =
    &["deployment", "replicaset", "replicationcontroller", "statefulset"];
const EXPOSABLE_KINDS: &[&str] =
    &["deployment", "pod", "replicaset", "replicationcontroller", "service"];
const KINDS_WITH_PODS: &[&str] = &[
    "daemonsets/",
    "deployments/",
    "jobs/",
    "pods/",
    "replicasets/",
    "replicationcontrollers/",
    "services/",
    "statefulsets/",
];
const OUTPUT_FORMATS: &[&str] =
    &["custom-columns=", "go-template=", "json", "jsonpath=", "name", "wide", "yaml"];

/// A source of candidates. `before` and `after` are added around each candidate.
#[derive(Debug, PartialEq)]
pub enum Wanted<'a> {
    Verbs,
    Flags,
    /// The values that clap knows for the open flag.
    Values,
    /// File names, which the shell completes.
    Files,
    Words(&'static [&'static str]),
    /// The names in a section of the kubeconfig.
    Entries(&'static str),
    /// The services of the Compose project.
    Services,
    Kinds {
        before: &'a str,
        after: &'a str,
    },
    Names {
        kind: &'a str,
        before: &'a str,
        after: &'a str,
    },
    Containers {
        kind: &'a str,
        name: &'a str,
        after: &'a str,
    },
}

use Wanted::{Containers, Entries, Files, Flags, Kinds, Names, Services, Values, Verbs, Words};

/// The candidate sources for the word at the cursor.
pub fn at<'a>(line: &Line<'a>) -> Vec<Wanted<'a>> {
    match line.open_flag {
        _ if line.escaped => vec![],
        Some(flag) => value(line, flag).into_iter().collect(),
        None if line.partial.starts_with('-') => vec![Flags],
        None if line.command.has_subcommands() && line.args.is_empty() => vec![Verbs],
        None => argument(line),
    }
}

fn value<'a>(line: &Line<'a>, flag: &Arg) -> Option<Wanted<'a>> {
    Some(match (&line.verbs[..], flag.get_long()?) {
        (_, "namespace") => names("namespaces"),
        (["compose", "up"], "attach" | "no-attach" | "exit-code-from") => Services,
        (["compose" | "docker", _], "user") => return None,
        (_, "context") => Entries("contexts"),
        (_, "cluster") => Entries("clusters"),
        (_, "user") => Entries("users"),
        (_, "clusterrole") => names("clusterroles"),
        (_, "role") => names("roles"),
        (["cp"], "container") => {
            let (name, _) = line.args.iter().find_map(|arg| arg.split_once(':'))?;
            Containers { kind: "pods", name, after: "" }
        }
        (_, "container") | (["set", _], "containers") | (["debug"], "target") => {
            containers(line, "")?
        }
        (["events"], "for") => names_after_slash(line).unwrap_or(Kinds { before: "", after: "/" }),
        (["create", "job"], "from") => Names { kind: "cronjobs", before: "cronjob/", after: "" },
        (_, "dry-run") => Words(&["client", "none", "server"]),
        (_, "output") if flag.get_value_names().is_some_and(|n| n == ["FORMAT"]) => {
            Words(OUTPUT_FORMATS)
        }
        _ if !flag.get_possible_values().is_empty() => Values,
        _ => Files,
    })
}

fn argument<'a>(line: &Line<'a>) -> Vec<Wanted<'a>> {
    // Complete only the last item of a list such as `pods,services`.
    let listed = line.partial.trim_end_matches(|c| c != ',');
    let any_kind = Kinds { before: listed, after: "" };
    let one = match (&line.verbs[..], &line.args[..]) {
        (["logs" | "exec" | "attach" | "port-forward"], []) => return pod(line, KINDS_WITH_PODS),
        (["debug"], []) => return pod(line, &["nodes/", "pods/"]),
        (["cp"], _) if line.partial.contains(':') => None,
        (["cp"], _) if line.partial.contains('/') => Some(Files),
        (["cp"], [] | [_]) => return vec![Names { kind: "pods", before: "", after: ":" }, Files],
        (["logs"], [_]) => containers(line, ""),
        (["set", "image"], _) => containers(line, "=").or(objects(line, any_kind)),
        (["get" | "describe" | "delete" | "edit" | "patch" | "label" | "annotate"], _)
        | (["wait" | "why" | "history" | "undo"] | ["set", _], _)
        | (["apply", "edit-last-applied" | "view-last-applied"], _) => objects(line, any_kind),
        (["rollout", _], _) => objects(line, Words(ROLLOUT_KINDS)),
        (["scale" | "autoscale"], _) => objects(line, Words(SCALABLE_KINDS)),
        (["expose"], _) => objects(line, Words(EXPOSABLE_KINDS)),
        (["taint"], _) => objects(line, Words(&["node"])),
        (["explain"], []) | (["auth", "can-i"], [_]) => Some(any_kind),
        (["cordon" | "uncordon" | "drain"], _) | (["top", "node"], []) => Some(names("nodes")),
        (["volume", verb], []) if *verb != "list" => Some(names("persistentvolumeclaims")),
        (["top", "pod"], []) => Some(names("pods")),
        (["certificate", _], _) => Some(names("certificatesigningrequests")),
        (["create", "token"], []) => Some(names("serviceaccounts")),
        (["config", "use-context" | "set-context" | "get-contexts"], [])
        | (["config", "rename-context" | "delete-context"], []) => Some(Entries("contexts")),
        (["config", "set-cluster" | "delete-cluster"], []) => Some(Entries("clusters")),
        (["config", "set-credentials" | "delete-user"], []) => Some(Entries("users")),
        (["compose", "ls" | "cp" | "scale" | "version" | "volume"], _)
        | (["compose", "exec" | "run" | "port"], [_, ..]) => None,
        (["compose", _], _) => Some(Services),
        (["completion"], []) => Some(Words(&["bash", "fish", "zsh"])),
        // Without a known command, the words are a plugin's arguments.
        (["kustomize"] | [], _) => Some(Files),
        _ => None,
    };
    one.into_iter().collect()
}

fn names(kind: &str) -> Wanted<'_> {
    Names { kind, before: "", after: "" }
}

/// Completes the name after `KIND/`.
fn names_after_slash<'a>(line: &Line<'a>) -> Option<Wanted<'a>> {
    let (kind, _) = line.partial.split_once('/')?;
    Some(Names { kind, before: &line.partial[..=kind.len()], after: "" })
}

/// Completes `KIND NAME…` or `KIND/NAME…`; the two forms cannot be mixed.
fn objects<'a>(line: &Line<'a>, kinds: Wanted<'a>) -> Option<Wanted<'a>> {
    match line.args.first() {
        _ if line.partial.contains('=') => None,
        None => names_after_slash(line).or(Some(kinds)),
        Some(first) if first.contains('/') => {
            names_after_slash(line).or(Some(Kinds { before: "", after: "/" }))
        }
        Some(kind) => Some(names(kind)),
    }
}

/// Completes `POD` or `KIND/NAME`.
fn pod<'a>(line: &Line<'a>, kinds: &'static [&'static str]) -> Vec<Wanted<'a>> {
    names_after_slash(line).map_or_else(|| vec![names("pods"), Words(kinds)], |names| vec![names])
}

/// Completes the containers of the first object on the line.
fn containers<'a>(line: &Line<'a>, after: &'a str) -> Option<Wanted<'a>> {
    let first = *line.args.first()?;
    let (kind, name) = match first.split_once('/') {
        Some(both) => both,
        None if line.verbs.starts_with(&["set"]) => (first, *line.args.get(1)?),
        None => ("pods", first),
    };
    Some(Containers { kind, name, after })
}
