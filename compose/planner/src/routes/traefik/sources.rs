//! Finds Traefik's static configuration, and the dynamic one of its file provider.

use crate::report::Key;
use crate::routes::mounted::{File, Mounted};
use crate::routes::proxy::{Label, Proxy};
use rkube_compose_loader::{Syntax, parse_settings};
use std::collections::BTreeMap;

/// In the order in which Traefik tries them.
const EXTENSIONS: [&str; 3] = [".toml", ".yaml", ".yml"];

/// The first words of all static options. Traefik skips a variable that begins with another word.
const STATIC_SECTIONS: [&str; 18] = [
    "accesslog",
    "api",
    "certificatesresolvers",
    "core",
    "entrypoints",
    "experimental",
    "global",
    "hostresolver",
    "hub",
    "log",
    "metrics",
    "ocsp",
    "ping",
    "providers",
    "serverstransport",
    "spiffe",
    "tcpserverstransport",
    "tracing",
];

const DYNAMIC_SECTIONS: [&str; 4] = ["http", "tcp", "tls", "udp"];

/// A flag, a variable or a value of a file.
pub struct Setting<'a> {
    pub key: Key<'a>,
    pub name: String,
    pub value: String,
}

impl Setting<'_> {
    fn is_dynamic(&self) -> bool {
        let section = self.name.split('.').next().unwrap_or_default();
        DYNAMIC_SECTIONS.iter().any(|dynamic| section.eq_ignore_ascii_case(dynamic))
    }
}

/// The static configuration.
pub struct Static<'a> {
    pub settings: Vec<Setting<'a>>,
    pub file: Option<StaticFile<'a>>,
}

/// The file with the static configuration. The file provider may read it too.
pub struct StaticFile<'a> {
    path: String,
    first_dynamic: Option<Key<'a>>,
}

/// Where the file provider reads. A directory takes precedence.
#[derive(Default)]
pub struct FileProvider<'a> {
    pub directory: Option<Setting<'a>>,
    pub filename: Option<Setting<'a>>,
}

/// Traefik uses only the first source that it finds: a file, the flags, or the variables.
pub fn find_static<'a>(proxy: &Proxy<'a>, mounted: &Mounted<'a>) -> Static<'a> {
    let (named_files, flags): (Vec<_>, Vec<_>) =
        flags(proxy).into_iter().partition(|flag| flag.name.eq_ignore_ascii_case("configfile"));
    let file = match named_files.last() {
        Some(flag) => mounted.read(&flag.value).or_else(|| {
            flag.key.reject(format!("no mount of the proxy has {:?}", flag.value));
            None
        }),
        None => default_paths(proxy).iter().find_map(|path| mounted.read(path)),
    };
    let variables = variables(proxy);
    let Some(file) = file else {
        let settings = if flags.is_empty() { variables } else { flags };
        return Static { settings, file: None };
    };
    if let Some(unused) = flags.first().or(variables.first()) {
        let name = &file.name;
        unused
            .key
            .warn(format!("ignored, as in Traefik: {name:?} replaces all flags and variables"));
    }
    let (dynamic, settings): (Vec<_>, _) =
        parse(&file, &file.text).into_iter().partition(Setting::is_dynamic);
    let first_dynamic = dynamic.first().map(|setting| setting.key.clone());
    Static { settings, file: Some(StaticFile { path: file.path, first_dynamic }) }
}

fn default_paths(proxy: &Proxy) -> Vec<String> {
    let variable = |name: &str| proxy.service.environment.get(name).and_then(Option::as_deref);
    let directories = [
        "/etc/traefik".to_owned(),
        variable("XDG_CONFIG_HOME").unwrap_or_default().to_owned(),
        format!("{}/.config", variable("HOME").unwrap_or("/root")),
        // The home of a user that the image does not know.
        "/.config".to_owned(),
        ".".to_owned(),
    ];
    let in_directory = |directory| EXTENSIONS.map(|end| format!("{directory}/traefik{end}"));
    directories.iter().flat_map(in_directory).collect()
}

fn flags<'a>(proxy: &Proxy<'a>) -> Vec<Setting<'a>> {
    let words = proxy.key.items("command", proxy.service.command.as_deref().unwrap_or_default());
    let mut words = words.into_iter().skip_while(|(_, word)| *word == "traefik").peekable();
    let mut flags = Vec::new();
    while let Some((key, word)) = words.next() {
        let flag = word.trim_start_matches('-');
        let (name, value) = flag.split_once('=').unwrap_or_else(|| {
            let next = words.next_if(|(_, next)| !next.starts_with('-'));
            (flag, next.map_or("true", |(_, value)| value))
        });
        flags.push(Setting { key: key.at(name), name: name.into(), value: value.into() });
    }
    flags
}

fn variables<'a>(proxy: &Proxy<'a>) -> Vec<Setting<'a>> {
    let setting = |(variable, value): (&String, &Option<String>)| {
        let name = variable.strip_prefix("TRAEFIK_")?.replace('_', ".");
        let lower = name.to_ascii_lowercase();
        let is_option = STATIC_SECTIONS.iter().any(|section| lower.starts_with(section));
        let key = proxy.key.at("environment").at(variable);
        is_option.then_some(Setting { key, name, value: value.clone()? })
    };
    proxy.service.environment.iter().filter_map(setting).collect()
}

impl<'a> FileProvider<'a> {
    /// The dynamic configuration, in the form of labels.
    pub fn labels(
        &self,
        proxy: &Proxy<'a>,
        mounted: &Mounted<'a>,
        static_file: Option<&StaticFile>,
    ) -> Vec<Label<'a>> {
        let files = self.read(mounted);
        let is_static = |file: &File| static_file.is_some_and(|other| other.path == file.path);
        if let Some(key) = static_file.and_then(|file| file.first_dynamic.as_ref())
            && !files.iter().any(is_static)
        {
            key.warn("ignored, as in Traefik: only the file provider reads this section");
        }
        let mut labels = Vec::new();
        for file in &files {
            let Some(text) = render(&file.text, &proxy.service.environment) else {
                let name = &file.name;
                file.key.reject(format!(
                    "{name:?} is a template with more than `{{{{ env \"NAME\" }}}}`; write out its values"
                ));
                continue;
            };
            let (settings, others): (Vec<_>, _) =
                parse(file, &text).into_iter().partition(Setting::is_dynamic);
            if let Some(other) = others.first()
                && !is_static(file)
            {
                other
                    .key
                    .warn("ignored, as in Traefik: the file provider does not read this section");
            }
            labels.extend(settings.into_iter().map(|Setting { key, name, value }| Label {
                key,
                service: file.path.clone(),
                name: format!("traefik.{name}"),
                value,
            }));
        }
        labels
    }

    fn read(&self, mounted: &Mounted<'a>) -> Vec<File<'a>> {
        let Some(option) = self.directory.as_ref().or(self.filename.as_ref()) else {
            return Vec::new();
        };
        let paths = if self.directory.is_some() {
            let is_supported = |path: &String| {
                EXTENSIONS.iter().any(|end| path.to_ascii_lowercase().ends_with(end))
            };
            mounted.list(&option.value).into_iter().filter(is_supported).collect()
        } else {
            vec![option.value.clone()]
        };
        let files = Vec::from_iter(paths.iter().filter_map(|path| mounted.read(path)));
        if files.is_empty() {
            option.key.warn(format!("ignored: no mount has a configuration at {:?}", option.value));
        }
        files
    }
}

/// Evaluates a Go template. `None` if it has another action than `env`.
fn render(template: &str, environment: &BTreeMap<String, Option<String>>) -> Option<String> {
    let mut parts = template.split("{{");
    let mut text = parts.next()?.to_owned();
    for part in parts {
        let (action, rest) = part.split_once("}}")?;
        let argument = action.trim().strip_prefix("env ")?.trim_start();
        let name = argument.strip_prefix(['"', '`'])?.strip_suffix(['"', '`'])?;
        if name.contains(['"', '`']) {
            return None;
        }
        text += environment.get(name).and_then(Option::as_deref).unwrap_or_default();
        text += rest;
    }
    Some(text)
}

fn parse<'a>(file: &File<'a>, text: &str) -> Vec<Setting<'a>> {
    let is_toml = file.path.to_ascii_lowercase().ends_with(".toml");
    let syntax = if is_toml { Syntax::Toml } else { Syntax::Yaml };
    let settings = parse_settings(&file.name, text, syntax).unwrap_or_else(|error| {
        file.key.reject(format!("cannot read the proxy's configuration: {error}"));
        Vec::new()
    });
    let located = settings.into_iter().map(|setting| Setting {
        key: file.key.in_file(&setting.at, &setting.name),
        name: setting.name,
        value: setting.value,
    });
    located.collect()
}
