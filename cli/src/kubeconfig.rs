//! Finds, merges and updates kubeconfig files, and selects the cluster and user.

use crate::error::{Error, Result};
use crate::flags::GlobalFlags;
use crate::io::read_text;
use crate::printers::yaml;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rkube_process::data_dir;
use rkube_process::file::{PRIVATE, Replacement};
use serde_json::{Map, Value, json};
use std::io::Write;
use std::path::{Path, PathBuf};

/// The admin kubeconfig of a cluster on this machine: the system's if this user can read it, and otherwise that of the
/// user's own `rkube up`, if there is one.
fn admin_kubeconfig() -> PathBuf {
    let system = Path::new(data_dir::SYSTEM).join("admin.kubeconfig");
    let own = data_dir::of_user().map(|dir| dir.join("admin.kubeconfig"));
    own.filter(|own| own.exists() && std::fs::File::open(&system).is_err()).unwrap_or(system)
}

/// The lists of named entries, with the key of each entry's content.
pub const SECTIONS: [(&str, &str); 3] =
    [("clusters", "cluster"), ("contexts", "context"), ("users", "user")];

/// The result of merging all applicable kubeconfig files.
#[derive(Clone, Debug)]
pub struct Kubeconfig {
    /// The merged content.
    pub value: Value,
    /// The files that were searched, in order.
    pub files: Vec<PathBuf>,
}

/// The selected cluster, user and namespace.
#[derive(Clone, Debug, Default)]
pub struct Chosen {
    /// The cluster's entry.
    pub cluster: Value,
    /// The user's entry.
    pub user: Value,
    /// The namespace of the context.
    pub namespace: String,
    /// The context's name, if there is one.
    pub context: String,
}

impl Kubeconfig {
    /// Reads and merges the files specified by the flags and the environment.
    pub fn load(flags: &GlobalFlags) -> Result<Self> {
        if let Some(file) = &flags.kubeconfig {
            let path = PathBuf::from(file);
            if !path.exists() {
                return Err(Error::msg(format!("stat {file}: no such file or directory")));
            }
            return Ok(Kubeconfig { value: read(&path)?.unwrap_or_else(empty), files: vec![path] });
        }
        listed_files()
            .map_or_else(|| Self::of_user(home_file(), admin_kubeconfig()), Self::of_files)
    }

    /// Like [`Self::load`], to add a cluster: the files need not exist, and the local cluster's is never among them.
    pub fn load_own(flags: &GlobalFlags) -> Result<Self> {
        let named = flags.kubeconfig.as_ref().map(|file| vec![file.into()]);
        Self::of_files(named.or_else(listed_files).unwrap_or_else(|| vec![home_file()]))
    }

    /// Loads exactly these files, without a fallback. A missing file counts as empty.
    fn of_files(files: Vec<PathBuf>) -> Result<Self> {
        Ok(Kubeconfig { value: merged(&files)?, files })
    }

    /// Loads the user's kubeconfig or, if that is empty, the admin kubeconfig of the local cluster.
    fn of_user(own: PathBuf, admin: PathBuf) -> Result<Self> {
        let own = Self::of_files(vec![own])?;
        if !is_empty(&own.value) {
            return Ok(own);
        }
        let found = read(&admin)?.map(|value| Kubeconfig { value, files: vec![admin] });
        Ok(found.unwrap_or(own))
    }

    /// Fails if files were specified explicitly and none of them exists.
    pub fn must_exist(&self) -> Result<()> {
        let own = [home_file()];
        if self.files == own || self.files.iter().any(|f| f.exists()) {
            return Ok(());
        }
        let names: Vec<String> = self.files.iter().map(|f| f.display().to_string()).collect();
        Err(Error::msg(format!(
            "KUBECONFIG names {}, and there is no such file",
            names.join(" and ")
        )))
    }

    /// The hint to print if no server is configured and the default address does not respond.
    pub fn advice(&self) -> String {
        match self.files.iter().find(|f| f.exists()) {
            Some(file) => format!(
                "{} selects no cluster, so the default address was tried: see `rkubectl config \
                 get-contexts`, or specify a server with --server.",
                file.display()
            ),
            None => "No kubeconfig was found, so the default address was tried: start a cluster with `rkube \
                 up`, or specify one with --kubeconfig or --server.".into(),
        }
    }

    /// Returns the content of the named entry in a section (`clusters`, …).
    pub fn entry(&self, section: &str, name: &str) -> Option<&Value> {
        let key = SECTIONS.iter().find(|(s, _)| *s == section)?.1;
        let list = self.value[section].as_array()?;
        list.iter().find(|e| e["name"] == name).map(|e| &e[key])
    }

    /// The current context's name. `--context` takes precedence.
    pub fn context_name(&self, flags: &GlobalFlags) -> String {
        flags
            .context
            .clone()
            .or_else(|| self.value["current-context"].as_str().map(Into::into))
            .unwrap_or_default()
    }

    /// Selects the cluster and user and applies the flag overrides.
    pub fn choose(&self, flags: &GlobalFlags) -> Result<Chosen> {
        let name = self.context_name(flags);
        let context = match self.entry("contexts", &name) {
            Some(context) => context.clone(),
            None if name.is_empty() => json!({}),
            None if flags.context.is_some() => {
                return Err(Error::Plain(format!(
                    "Error in configuration: context was not found for specified context: {name}"
                )));
            }
            None => json!({}),
        };
        let pick = |section: &str, flag: &Option<String>, key: &str| -> Result<Value> {
            let name = flag.as_deref().or(context[key].as_str()).unwrap_or("");
            match self.entry(section, name) {
                Some(found) => Ok(found.clone()),
                None if flag.is_some() => {
                    let what = section.trim_end_matches('s');
                    let what = if what == "user" { "auth info" } else { what };
                    Err(Error::msg(format!("{what} {name:?} does not exist")))
                }
                None => Ok(json!({})),
            }
        };
        let mut cluster = pick("clusters", &flags.cluster, "cluster")?;
        let mut user = pick("users", &flags.user, "user")?;
        override_cluster(&mut cluster, flags);
        override_user(&mut user, flags);
        let namespace = context["namespace"].as_str().unwrap_or("").to_owned();
        Ok(Chosen { cluster, user, namespace, context: name })
    }

    /// The file to write a change to: the one that contains the entry, otherwise the first existing one, otherwise the
    /// first.
    pub fn file_of(&self, section: &str, name: &str) -> PathBuf {
        let has = |path: &&PathBuf| {
            read(path).ok().flatten().is_some_and(|value| match section {
                "current-context" => value[section].as_str().is_some_and(|c| !c.is_empty()),
                _ => value[section].as_array().is_some_and(|l| l.iter().any(|e| e["name"] == name)),
            })
        };
        let found = self.files.iter().find(has).or(self.files.iter().find(|f| f.exists()));
        found.or(self.files.first()).cloned().unwrap_or_else(home_file)
    }
}

fn override_cluster(cluster: &mut Value, flags: &GlobalFlags) {
    let mut set = |key: &str, value: &Option<String>| {
        if let Some(v) = value {
            cluster[key] = v.clone().into();
        }
    };
    set("server", &flags.server);
    set("certificate-authority", &flags.certificate_authority);
    set("tls-server-name", &flags.tls_server_name);
    if flags.certificate_authority.is_some() {
        remove(cluster, "certificate-authority-data");
    }
    if flags.insecure_skip_tls_verify {
        cluster["insecure-skip-tls-verify"] = true.into();
        remove(cluster, "certificate-authority-data");
        remove(cluster, "certificate-authority");
    }
    if let Some(server) = cluster["server"].as_str().map(with_scheme) {
        cluster["server"] = server.into();
    }
}

fn override_user(user: &mut Value, flags: &GlobalFlags) {
    if let Some(token) = &flags.token {
        user["token"] = token.trim().into();
        remove(user, "tokenFile");
    }
    for (key, value) in [("username", &flags.username), ("password", &flags.password)] {
        if let Some(value) = value {
            user[key] = value.clone().into();
        }
    }
    if let Some(file) = &flags.client_certificate {
        user["client-certificate"] = file.clone().into();
        remove(user, "client-certificate-data");
    }
    if let Some(file) = &flags.client_key {
        user["client-key"] = file.clone().into();
        remove(user, "client-key-data");
    }
}

fn remove(value: &mut Value, key: &str) {
    if let Some(map) = value.as_object_mut() {
        map.remove(key);
    }
}

fn with_scheme(server: &str) -> String {
    if server.contains("://") { server.to_owned() } else { format!("http://{server}") }
}

/// The CA bundle of a cluster's entry, which is empty if it has none.
pub fn authority(cluster: &Value) -> Result<Vec<u8>> {
    match (
        cluster["certificate-authority-data"].as_str(),
        cluster["certificate-authority"].as_str(),
    ) {
        (Some(data), _) => {
            STANDARD.decode(data).map_err(|_| Error::msg("invalid certificate-authority-data"))
        }
        (None, file) => Ok(file.map(std::fs::read).transpose()?.unwrap_or_default()),
    }
}

/// An empty kubeconfig.
pub fn empty() -> Value {
    json!({"apiVersion": "v1", "kind": "Config", "preferences": {}, "current-context": "",
           "clusters": null, "contexts": null, "users": null})
}

fn is_empty(value: &Value) -> bool {
    SECTIONS.iter().all(|(s, _)| value[*s].as_array().is_none_or(Vec::is_empty))
}

fn listed_files() -> Option<Vec<PathBuf>> {
    let list = std::env::var_os("KUBECONFIG").filter(|list| !list.is_empty())?;
    Some(std::env::split_paths(&list).filter(|path| !path.as_os_str().is_empty()).collect())
}

fn home_file() -> PathBuf {
    let variable = |name: &str| std::env::var_os(name).map(PathBuf::from);
    let home = variable("HOME").or_else(|| variable("USERPROFILE")).unwrap_or_default();
    home.join(".kube/config")
}

fn merged(files: &[PathBuf]) -> Result<Value> {
    let mut whole = empty();
    for file in files {
        let Some(next) = read(file)? else { continue };
        merge(&mut whole, &next);
    }
    Ok(whole)
}

/// Merges `next` into `whole`. The first file that defines an entry wins.
fn merge(whole: &mut Value, next: &Value) {
    if whole["current-context"].as_str().is_none_or(str::is_empty)
        && let Some(current) = next["current-context"].as_str()
    {
        whole["current-context"] = current.into();
    }
    for (section, _) in SECTIONS {
        for entry in next[section].as_array().into_iter().flatten() {
            if whole[section].is_null() {
                whole[section] = json!([]);
            }
            let Some(list) = whole[section].as_array_mut() else { continue };
            if !list.iter().any(|e| e["name"] == entry["name"]) {
                list.push(entry.clone());
            }
        }
    }
}

/// Reads a file and makes its relative paths absolute. Returns `None` if it does not exist.
fn read(path: &Path) -> Result<Option<Value>> {
    let Some(mut value) = parsed(path)? else { return Ok(None) };
    absolute_paths(&mut value, path.parent().unwrap_or(Path::new("")));
    Ok(Some(value))
}

/// Parses a file without resolving paths. Returns `None` if it does not exist.
fn parsed(path: &Path) -> Result<Option<Value>> {
    let wrong = |why: &dyn std::fmt::Display| {
        Error::msg(format!("error loading config file {path:?}: {why}"))
    };
    let text = match read_text(path) {
        Ok(text) => text,
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(e) => return Err(wrong(&e)),
    };
    match rkube_api::yaml::parse_value(&text).map_err(|e| wrong(&format!("yaml: {e}")))? {
        Value::Null => Ok(Some(empty())),
        value @ Value::Object(_) => Ok(Some(value)),
        _ => Err(wrong(&"not a kubeconfig")),
    }
}

fn absolute_paths(value: &mut Value, base: &Path) {
    for (section, key) in SECTIONS {
        for entry in value[section].as_array_mut().into_iter().flatten() {
            let Some(map) = entry.get_mut(key).and_then(Value::as_object_mut) else { continue };
            for name in ["certificate-authority", "client-certificate", "client-key", "tokenFile"] {
                if let Some(Value::String(file)) = map.get_mut(name)
                    && !file.is_empty()
                    && Path::new(file.as_str()).is_relative()
                {
                    *file = base.join(&*file).to_string_lossy().into_owned();
                }
            }
            // A bare command name is looked up in `PATH`.
            if let Some(Value::String(command)) =
                map.get_mut("exec").and_then(|e| e.get_mut("command"))
                && command.contains('/')
                && Path::new(command.as_str()).is_relative()
            {
                *command = base.join(&*command).to_string_lossy().into_owned();
            }
        }
    }
}

/// Updates a file atomically with mode 0600, creating it if necessary.
pub fn update(path: &Path, change: impl FnOnce(&mut Value) -> Result<()>) -> Result<()> {
    let mut value = parsed(path)?.unwrap_or_else(empty);
    change(&mut value)?;
    if let Some(parent) = path.parent() {
        std::fs::create_dir_all(parent)?;
    }
    // Keep a symbolic link and update its target.
    let path = if path.is_symlink() && path.exists() { path.canonicalize()? } else { path.into() };
    let replacement = Replacement::new(&path, PRIVATE)?;
    replacement.file().write_all(yaml::to_string(&value).as_bytes())?;
    Ok(replacement.commit()?)
}

/// Returns the named entry and whether it had to be created. Creating an entry sorts the section by name.
pub fn named_entry<'a>(value: &'a mut Value, section: &str, name: &str) -> (&'a mut Value, bool) {
    let key = SECTIONS.iter().find(|(s, _)| *s == section).map_or("context", |(_, k)| k);
    if !value[section].is_array() {
        value[section] = json!([]);
    }
    let Value::Array(list) = &mut value[section] else { unreachable!("made an array above") };
    let found = list.iter().position(|e| e["name"] == name);
    let created = found.is_none();
    if created {
        let mut entry = Map::new();
        entry.insert("name".into(), name.into());
        entry.insert(key.into(), json!({}));
        list.push(Value::Object(entry));
        list.sort_by(|a, b| a["name"].as_str().cmp(&b["name"].as_str()));
    }
    let index = list.iter().position(|e| e["name"] == name).unwrap_or(0);
    (&mut list[index][key], created)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_file_wins_and_paths_become_absolute() {
        let dir = tempfile::tempdir().unwrap();
        let a = dir.path().join("a");
        let b = dir.path().join("b");
        std::fs::write(&a, "clusters:\n- name: c\n  cluster: {server: 'https://a', certificate-authority: ca.crt}\n").unwrap();
        std::fs::write(&b, "current-context: x\nclusters:\n- name: c\n  cluster: {server: 'https://b'}\ncontexts:\n- name: x\n  context: {cluster: c, user: u, namespace: team}\n").unwrap();
        let value = merged(&[a, b, dir.path().join("none")]).unwrap();
        let config = Kubeconfig { value, files: vec![] };
        let chosen = config.choose(&GlobalFlags::default()).unwrap();
        assert_eq!(chosen.cluster["server"], "https://a");
        let ca = dir.path().join("ca.crt");
        assert_eq!(chosen.cluster["certificate-authority"], ca.to_str().unwrap());
        assert_eq!(chosen.namespace, "team");
        let flags = GlobalFlags { context: Some("nope".into()), ..Default::default() };
        assert_eq!(
            config.choose(&flags).unwrap_err().to_string(),
            "Error in configuration: context was not found for specified context: nope"
        );
    }

    #[test]
    fn admin_kubeconfig_is_used_only_if_no_file_is_specified() {
        let dir = tempfile::tempdir().unwrap();
        let admin = dir.path().join("admin.kubeconfig");
        let none = dir.path().join("none");
        std::fs::write(&admin, "clusters:\n- {name: c, cluster: {server: 'https://a'}}\n").unwrap();
        let found = Kubeconfig::of_user(none.clone(), admin.clone()).unwrap();
        assert_eq!(found.files, vec![admin.clone()]);
        assert!(found.entry("clusters", "c").is_some());

        let named = Kubeconfig::of_files(vec![none.clone()]).unwrap();
        assert!(is_empty(&named.value));
        let error = named.must_exist().unwrap_err().to_string();
        assert!(error.contains(none.to_str().unwrap()), "{error}");
        let several = Kubeconfig::of_files(vec![none, admin]).unwrap();
        assert!(several.entry("clusters", "c").is_some());
        several.must_exist().unwrap();
    }

    #[test]
    fn utf16_file_is_updated_and_an_undecodable_one_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("config");
        let text = "\u{feff}clusters:\r\n- name: c\r\n  cluster: {server: 'https://a'}\r\n";
        let wide: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        std::fs::write(&file, wide).unwrap();
        update(&file, |value| {
            named_entry(value, "clusters", "d").0["server"] = "https://d".into();
            Ok(())
        })
        .unwrap();
        let names = read(&file).unwrap().unwrap();
        assert_eq!(
            (&names["clusters"][0]["name"], &names["clusters"][1]["name"]),
            (&json!("c"), &json!("d"))
        );
        std::fs::write(&file, b"clusters: [\xfc]\n").unwrap();
        let error = update(&file, |_| Ok(())).unwrap_err().to_string();
        assert!(error.contains("save it as UTF-8"), "{error}");
        assert_eq!(std::fs::read(&file).unwrap(), b"clusters: [\xfc]\n");
    }

    #[test]
    fn update_keeps_other_entries_and_sets_mode_0600() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("deep/config");
        for name in ["b", "a"] {
            update(&file, |v| {
                named_entry(v, "clusters", name).0["server"] = format!("https://{name}").into();
                Ok(())
            })
            .unwrap();
        }
        let value = read(&file).unwrap().unwrap();
        assert_eq!(value["clusters"][0]["name"], "a");
        assert_eq!(value["clusters"][1]["cluster"]["server"], "https://b");
        assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn an_update_keeps_a_symbolic_link() {
        let dir = tempfile::tempdir().unwrap();
        let link = dir.path().join("link");
        let target = dir.path().join("target");
        std::fs::write(&target, "kind: Config\n").unwrap();
        std::os::unix::fs::symlink("target", &link).unwrap();
        let change = |config: &mut Value| {
            config["current-context"] = "a".into();
            Ok(())
        };
        update(&link, change).unwrap();
        assert!(link.is_symlink());
        assert!(std::fs::read_to_string(target).unwrap().contains("current-context: a"));
    }
}
