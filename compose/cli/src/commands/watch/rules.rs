//! The rules of `develop.watch`: which files each one covers, and what has changed among them.

use super::events::{Changes, canonical};
use crate::file_sync::Transfer;
use crate::file_sync::scan::{Difference, Scan, Visit, join, local_path, relative};
use rkube_api::extensions::file_sync::{Change, Entry, Kind};
use rkube_cli::error::{Error, Result};
use rkube_compose_planner::Model;
use rkube_compose_planner::model::{Hook, WatchAction, WatchRule};
use rkube_dockerfile::ignore::Ignore;
use rkube_dockerfile::path::clean;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// Git's directory, and the temporary files of editors.
const ALWAYS_IGNORED: [&str; 11] = [
    "**/.git",
    "**/.idea",
    "**/.DS_Store",
    "**/*___jb_tmp___",
    "**/*___jb_old___",
    "**/*~",
    "**/.*.sw[a-px]",
    "**/4913",
    "**/.#*",
    "**/#*#",
    "**/.*.kate-swp",
];

/// One rule of a service.
pub struct Rule {
    pub source: PathBuf,
    pub action: WatchAction,
    pub initial_sync: bool,
    /// The command that follows a sync.
    pub command: Option<Vec<String>>,
    /// The path in the container, without the leading slash. It is `None` if nothing is copied.
    target: Option<String>,
    ignore: [Ignore; 2],
    include: Option<Ignore>,
    /// The build context and its `.dockerignore`.
    context: Option<(PathBuf, Ignore)>,
    /// The files as they were last handled.
    known: BTreeMap<String, Entry>,
    /// Whether changes were found that are not in `known` yet.
    is_behind: bool,
}

impl Rule {
    /// The rules of a service, with the current state of their files.
    pub fn of_service(model: &Model, name: &str) -> Result<Vec<Self>> {
        let Some(service) = model.services.get(name) else { return Ok(Vec::new()) };
        let rules = service.develop.iter().flat_map(|develop| &develop.watch);
        let new = |rule: &WatchRule| {
            let context = service.build.as_ref().map(|build| {
                let context = Path::new(&build.context);
                let dockerfile = build.dockerfile.as_ref().map(|file| context.join(file));
                let ignore = rkube_cli::build::read_ignore(context, dockerfile.as_deref());
                ignore.map(|ignore| (canonical(context), ignore))
            });
            let mut new = Self::new(rule, context.transpose()?).map_err(|why| {
                Error::msg(format!("service {name}: develop.watch for {:?}: {why}", rule.path))
            })?;
            // A bind mount already shows the files there.
            let is_mounted = service.volumes.iter().any(|mount| {
                let source = model.bind_source(mount).map(|source| canonical(Path::new(source)));
                let inner = source.and_then(|source| relative(&source, &new.source));
                inner.is_some_and(|inner| Some(join(&clean(&mount.target), &inner)) == new.target)
            });
            if is_mounted {
                new.target = None;
            }
            new.known = new.scan(vec![String::new()])?.entries;
            Ok(new)
        };
        rules.map(new).collect()
    }

    fn new(rule: &WatchRule, context: Option<(PathBuf, Ignore)>) -> Result<Self, String> {
        let target = match (rule.action, &rule.target) {
            (WatchAction::Rebuild, _) if context.is_none() => {
                return Err("rebuild needs `build`".into());
            }
            (WatchAction::Rebuild | WatchAction::Restart, _) => None,
            (_, Some(target)) if !target.is_empty() => Some(join("", &clean(target))),
            _ => return Err("a sync needs `target`".into()),
        };
        let hook =
            (rule.action == WatchAction::SyncExec).then(|| rule.exec.clone().unwrap_or_default());
        Ok(Self {
            source: canonical(Path::new(&rule.path)),
            action: rule.action,
            initial_sync: rule.initial_sync,
            command: hook.map(command).transpose()?,
            target,
            ignore: [Ignore::new(ALWAYS_IGNORED)?, Ignore::new(&rule.ignore)?],
            include: (!rule.include.is_empty()).then(|| Ignore::new(&rule.include)).transpose()?,
            context,
            known: BTreeMap::new(),
            is_behind: false,
        })
    }

    fn visit(&self, path: &str) -> Visit {
        if path.is_empty() {
            return Visit::List;
        }
        let in_context = self.context.as_ref().and_then(|(context, ignore)| {
            Some((ignore, relative(context, &local_path(&self.source, path))?))
        });
        let of_rule = self.ignore.iter().map(|ignore| (ignore, path));
        let mut ignores =
            of_rule.chain(in_context.as_ref().map(|(ignore, path)| (*ignore, path.as_str())));
        if ignores.clone().any(|(ignore, path)| ignore.prunes(path)) {
            Visit::Prune
        } else if ignores.any(|(ignore, path)| ignore.excludes(path))
            || self.include.as_ref().is_some_and(|include| !include.excludes(path))
        {
            Visit::Pass
        } else {
            Visit::List
        }
    }

    fn scan(&self, scopes: Vec<String>) -> Result<Scan> {
        Scan::of(&self.source, scopes, |path| self.visit(path))
    }

    /// What has changed since the last [`Self::accept`], with the paths that cannot be read.
    pub fn changed(&mut self, changes: &Changes) -> Result<(Difference, Vec<(String, String)>)> {
        let scopes =
            if self.is_behind { vec![String::new()] } else { changes.scopes(&self.source) };
        let scan = self.scan(scopes)?;
        let difference = scan.difference(&self.known, Entry::eq);
        self.is_behind = !difference.is_empty();
        Ok((difference, scan.skipped))
    }

    /// Records that a difference was handled.
    pub fn accept(&mut self, difference: Difference) {
        for path in &difference.removed {
            self.known.remove(path);
        }
        self.known.extend(difference.changed);
        self.is_behind = false;
    }

    /// The changes that apply a difference in a container. The directory at the target itself is never removed.
    pub fn transfers(&self, difference: &Difference) -> Vec<Transfer> {
        let is_directory = self.known.get("").is_some_and(|root| root.kind == Kind::Directory);
        let mut transfers = Vec::new();
        for (path, entry) in difference.iter() {
            let removes_root = path.is_empty() && entry.is_none();
            if is_directory && removes_root {
                continue;
            }
            transfers.extend(self.transfer(path, entry));
        }
        transfers
    }

    /// The changes that copy all known files into a container.
    pub fn all_transfers(&self) -> Vec<Transfer> {
        self.known.iter().filter_map(|(path, entry)| self.transfer(path, Some(entry))).collect()
    }

    fn transfer(&self, path: &str, entry: Option<&Entry>) -> Option<Transfer> {
        let target = join(self.target.as_ref()?, path);
        let is_container_root = target.is_empty();
        if is_container_root {
            return None;
        }
        let change = Change { path: target, entry: entry.cloned(), previous: None };
        Some(Transfer { change, source: local_path(&self.source, path) })
    }
}

/// The command line of `exec`. Kubernetes runs a command only with the container's own user and settings.
fn command(hook: Hook) -> Result<Vec<String>, String> {
    if hook.user.is_some() || hook.privileged {
        return Err("`exec.user` and `exec.privileged` are not supported".into());
    }
    let words =
        hook.command.filter(|words| !words.is_empty()).ok_or("sync+exec needs `exec.command`")?;
    let mut line = Vec::new();
    if let Some(directory) = hook.working_dir {
        line.extend(["sh", "-c", r#"cd -- "$0" && exec "$@""#, &directory].map(String::from));
    }
    let variables = hook
        .environment
        .iter()
        .filter_map(|(name, value)| Some(format!("{name}={}", value.as_ref()?)));
    let variables = Vec::from_iter(variables);
    if !variables.is_empty() {
        line.push("env".to_owned());
    }
    Ok([line, variables, words].concat())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};
    use std::fs;

    fn rules(dir: &Path, mut rule: Value, volumes: Value) -> Result<Vec<Rule>> {
        rule["path"] = json!(dir.join("src"));
        let service =
            json!({"build": {"context": dir}, "develop": {"watch": [rule]}, "volumes": volumes});
        Rule::of_service(&serde_json::from_value(json!({"services": {"s": service}})).unwrap(), "s")
    }

    fn targets(transfers: Vec<Transfer>) -> Vec<String> {
        transfers.into_iter().map(|transfer| transfer.change.path).collect()
    }

    #[test]
    fn rule_covers_included_files_that_nothing_ignores() {
        let dir = tempfile::tempdir().unwrap();
        for path in
            ["a.js", "a.txt", "lib/b.js", "lib/.#b.js", "modules/c.js", "secret/d.js", ".git/e.js"]
        {
            let path = dir.path().join("src").join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }
        fs::write(dir.path().join(".dockerignore"), "src/secret").unwrap();
        let rule = json!({"action": "sync", "target": "/app/", "ignore": ["modules/"], "include": ["**/*.js"]});
        let found = rules(dir.path(), rule.clone(), json!([])).unwrap().remove(0);
        assert_eq!(targets(found.all_transfers()), ["app", "app/a.js", "app/lib/b.js"]);
        let removal =
            Difference { removed: vec!["a.js".into(), String::new()], changed: Vec::new() };
        assert_eq!(targets(found.transfers(&removal)), ["app/a.js"]);

        let mount = json!([{"type": "bind", "source": dir.path().join("src"), "target": "/app"}]);
        assert!(rules(dir.path(), rule, mount).unwrap()[0].all_transfers().is_empty());
    }

    #[test]
    fn exec_gets_its_directory_and_variables_as_plain_words() {
        let dir = tempfile::tempdir().unwrap();
        let rule = |exec| {
            rules(
                dir.path(),
                json!({"action": "sync+exec", "target": "/", "exec": exec}),
                json!([]),
            )
        };
        let exec = json!({"command": ["make"], "working_dir": "$(x)", "environment": {"A": "b c"}});
        let command = rule(exec).unwrap().remove(0).command.unwrap();
        assert_eq!(command[3..], ["$(x)", "env", "A=b c", "make"]);
        assert!(
            rule(json!({"command": ["make"], "user": "root"})).is_err() && rule(json!({})).is_err()
        );
    }
}
