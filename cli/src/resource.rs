//! Resolves command-line arguments (`pods`, `deploy/web`, `pods a b`, `-f x.yaml`, `-l app=web`) to objects.

use crate::client::query;
use crate::context::Context;
use crate::discovery::{self, ApiResource};
use crate::error::{Error, Result};
use crate::manifest::{self, FileFlags, Manifest};
use rkube_api::object;
use serde_json::Value;

/// An object that a command operates on.
#[derive(Clone, Debug)]
pub struct Info {
    pub resource: ApiResource,
    /// `None` for a cluster-scoped object.
    pub namespace: Option<String>,
    pub name: String,
    /// The object, as fetched from the server or as read from the manifest.
    pub object: Value,
    /// The manifest that the object was read from, if any.
    pub manifest: Option<Manifest>,
}

impl Info {
    /// The object's API path.
    pub fn path(&self) -> String {
        self.resource.path(self.namespace.as_deref(), &self.name)
    }

    /// The API path of the object's collection.
    pub fn collection(&self) -> String {
        self.resource.collection(self.namespace.as_deref())
    }

    /// The API path that watches this object, starting at the resource version of `version`.
    pub fn watch_path(&self, version: &Value) -> String {
        format!(
            "{}?watch=true&fieldSelector=metadata.name%3D{}&resourceVersion={}",
            self.collection(),
            crate::client::escape(&self.name),
            version["metadata"]["resourceVersion"].as_str().unwrap_or("")
        )
    }

    /// The name as commands print it: `deployment.apps/web`.
    pub fn shown(&self) -> String {
        self.resource.named(&self.name)
    }

    /// The manifest's file name; empty for an object from the command line.
    pub fn source(&self) -> &str {
        self.manifest.as_ref().map_or("", |m| &m.source)
    }
}

/// What the positional arguments select.
#[derive(Clone, Debug, PartialEq)]
pub enum Selection {
    /// Objects by name.
    Named(Vec<(ApiResource, String)>),
    /// All objects of some types.
    Types(Vec<ApiResource>),
}

/// The label and field selector flags.
#[derive(clap::Args, Clone, Debug, Default)]
pub struct SelectFlags {
    /// Label selector: key=value, key!=value, key in (a,b), key, !key
    #[arg(long, short = 'l', value_name = "SELECTOR")]
    pub selector: Option<String>,
    /// Field selector: metadata.name=x, status.phase!=Running
    #[arg(long, value_name = "SELECTOR")]
    pub field_selector: Option<String>,
}

/// Parses `TYPE[,TYPE] [NAME…]` or `TYPE/NAME…`.
pub async fn parse_args(ctx: &Context, args: &[String]) -> Result<Option<Selection>> {
    let Some(first) = args.first() else { return Ok(None) };
    select(ctx, first, args).await.map(Some).map_err(|e| match manifest::forgotten_flag(first) {
        hint if hint.is_empty() => e,
        hint => Error::Plain(format!("{e}{hint}")),
    })
}

async fn select(ctx: &Context, first: &str, args: &[String]) -> Result<Selection> {
    if args.iter().any(|a| a.contains('/')) {
        let mut named = Vec::new();
        for arg in args {
            let (kind, name) = arg.split_once('/').ok_or_else(|| {
                Error::msg("there is no need to specify a resource type as a separate argument when passing arguments in resource/name form (e.g. 'rkubectl get resource/<resource_name>' instead of 'rkubectl get resource resource/<resource_name>'")
            })?;
            if kind.is_empty() || name.is_empty() {
                return Err(Error::msg(
                    "arguments in resource/name form must have a single resource and name",
                ));
            }
            if name.contains('/') {
                return Err(Error::msg(
                    "arguments in resource/name form may not have more than one slash",
                ));
            }
            named.push((ctx.resource(kind).await?, name.to_owned()));
        }
        return Ok(Selection::Named(named));
    }
    let mut types = Vec::new();
    for typed in first.split(',').filter(|t| !t.is_empty()) {
        let meant = match ctx.resource(typed).await {
            Ok(resource) => vec![resource],
            Err(unknown) => match ctx.category(typed).await? {
                members if members.is_empty() => return Err(unknown),
                members => members,
            },
        };
        for member in meant {
            if !types.contains(&member) {
                types.push(member);
            }
        }
    }
    if args.len() == 1 {
        return Ok(Selection::Types(types));
    }
    // An empty name, as from an unset variable in a script, would address the whole collection.
    if args[1..].iter().any(String::is_empty) {
        return Err(Error::msg("resource name may not be empty"));
    }
    let named = types.iter().flat_map(|t| args[1..].iter().map(move |n| (t.clone(), n.clone())));
    Ok(Selection::Named(named.collect()))
}

/// Reads the objects from manifests. Fails if any of them is invalid or has no name.
pub async fn from_files(ctx: &Context, flags: &FileFlags) -> Result<Vec<Info>> {
    let (infos, errors) = valid_from_files(ctx, flags).await?;
    Error::collect(errors)?;
    Ok(infos)
}

/// Returns the named objects from manifests, and errors for the rest: without a name, an object's path would be its
/// collection's.
pub async fn valid_from_files(ctx: &Context, flags: &FileFlags) -> Result<(Vec<Info>, Vec<Error>)> {
    Ok(only_named(from_files_unnamed(ctx, flags).await?))
}

/// Like [`valid_from_files`], but also accepts objects of the kinds that the manifests define.
pub async fn to_apply(ctx: &Context, flags: &FileFlags) -> Result<(Vec<Info>, Vec<Error>)> {
    let (manifests, errors) = manifest::read(flags, &ctx.io).await?;
    let defined = Vec::from_iter(manifests.iter().flat_map(|m| discovery::defined_by(&m.object)));
    Ok(only_named(resolve_all(ctx, manifests, &defined, errors).await))
}

fn only_named((infos, mut errors): (Vec<Info>, Vec<Error>)) -> (Vec<Info>, Vec<Error>) {
    let (named, nameless): (Vec<_>, Vec<_>) = infos.into_iter().partition(|i| !i.name.is_empty());
    errors.extend(nameless.iter().map(|i| {
        let kind = &i.resource.kind;
        Error::msg(format!("{}: {kind}: resource name may not be empty", i.source()))
    }));
    (named, errors)
}

/// Returns the objects from manifests, with resource and namespace resolved, and errors for the invalid ones. An object
/// may leave its name to the server.
pub async fn from_files_unnamed(
    ctx: &Context,
    flags: &FileFlags,
) -> Result<(Vec<Info>, Vec<Error>)> {
    let (manifests, errors) = manifest::read(flags, &ctx.io).await?;
    Ok(resolve_all(ctx, manifests, &[], errors).await)
}

async fn resolve_all(
    ctx: &Context,
    manifests: Vec<Manifest>,
    defined: &[ApiResource],
    mut errors: Vec<Error>,
) -> (Vec<Info>, Vec<Error>) {
    let mut infos = Vec::new();
    for manifest in manifests {
        match resolve(ctx, manifest, defined).await {
            Ok(info) => infos.push(info),
            Err(e) => errors.push(e),
        }
    }
    (infos, errors)
}

/// Keeps the objects whose labels match the selector.
pub fn only_selected(mut infos: Vec<Info>, selector: Option<&str>) -> Result<Vec<Info>> {
    if let Some(selector) = selector {
        let selector = rkube_api::selector::LabelSelector::parse(selector)
            .map_err(|e| Error::msg(e.to_string()))?;
        let none = serde_json::Map::new();
        infos.retain(|i| {
            selector.matches(i.object["metadata"]["labels"].as_object().unwrap_or(&none))
        });
    }
    Ok(infos)
}

/// Resolves the resource and namespace of a manifest's object.
pub async fn from_manifest(ctx: &Context, manifest: Manifest) -> Result<Info> {
    resolve(ctx, manifest, &[]).await
}

/// `defined` has types that the server may not serve yet.
async fn resolve(ctx: &Context, manifest: Manifest, defined: &[ApiResource]) -> Result<Info> {
    let mut object = manifest.object.clone();
    let text = |field: &str| object[field].as_str().unwrap_or("").to_owned();
    let api_version = text("apiVersion");
    let kind = text("kind");
    check_name_types(&manifest)?;
    let name = object::name(&object).to_owned();
    let object_namespace = object::namespace(&object).to_owned();
    let resource = match defined.iter().find(|r| r.kind == kind && r.api_version() == api_version) {
        Some(resource) => resource.clone(),
        None => ctx
            .resource_of_kind(&api_version, &kind, &manifest.source)
            .await
            .map_err(|e| fill_names(e, &name, &object_namespace))?,
    };
    let namespace = if resource.namespaced {
        let context_namespace = ctx.namespace().await?;
        if !object_namespace.is_empty()
            && ctx.flags.namespace.is_some()
            && object_namespace != context_namespace
        {
            return Err(Error::msg(format!(
                "the namespace from the provided object {object_namespace:?} does not match the namespace {context_namespace:?}. You must pass '--namespace={object_namespace}' to perform this operation."
            )));
        }
        let namespace =
            if object_namespace.is_empty() { context_namespace } else { object_namespace };
        if !object["metadata"].is_null() && !object["metadata"].is_object() {
            return Err(Error::msg(format!(
                "error parsing {}: metadata must be an object",
                manifest.source
            )));
        }
        object["metadata"]["namespace"] = namespace.clone().into();
        Some(namespace)
    } else {
        if let Some(metadata) = object["metadata"].as_object_mut() {
            metadata.remove("namespace");
        }
        None
    };
    Ok(Info { resource, namespace, name, object, manifest: Some(manifest) })
}

/// Resolves an object that was built from flags. In a client-side dry run the server need not know the kind, or even be
/// reachable.
pub async fn from_object(ctx: &Context, object: Value, dry_run: bool) -> Result<Info> {
    let found = from_manifest(ctx, Manifest::from_object(object.clone())).await;
    if !dry_run || found.is_ok() {
        return found;
    }
    let text = |field: &str| object[field].as_str().unwrap_or("").to_owned();
    let api_version = text("apiVersion");
    let kind = text("kind");
    let (group, version) = rkube_api::meta::split_api_version(&api_version);
    let resource = ApiResource {
        group: group.into(),
        version: version.into(),
        plural: format!("{}s", kind.to_lowercase()),
        singular: kind.to_lowercase(),
        namespaced: !crate::kustomize::lives_outside_of_namespaces(group, &kind),
        kind,
        ..Default::default()
    };
    let namespace = if resource.namespaced { Some(ctx.namespace().await?) } else { None };
    let mut object = object;
    if let Some(namespace) = &namespace {
        object["metadata"]["namespace"] = namespace.clone().into();
    }
    let name = object::name(&object).to_owned();
    Ok(Info { resource, namespace, name, object, manifest: None })
}

/// Rejects names that are not strings: `name: y` is a boolean in YAML 1.1.
fn check_name_types(manifest: &Manifest) -> Result<()> {
    for field in ["name", "namespace"] {
        let kind = match &manifest.object["metadata"][field] {
            Value::Null | Value::String(_) => continue,
            Value::Bool(_) => "bool",
            Value::Number(_) => "number",
            Value::Array(_) => "array",
            Value::Object(_) => "object",
        };
        let path = format!("metadata.{field}");
        let place = manifest.place(&path).map(|p| {
            format!(
                "\n{p}: {path}: this field cannot be a {kind}; quote the value to make it a string"
            )
        });
        return Err(Error::msg(format!(
            "unable to decode {:?}: json: cannot unmarshal {kind} into Go struct field ObjectMeta.{path} of type string{}",
            manifest.source,
            place.unwrap_or_default()
        )));
    }
    Ok(())
}

fn fill_names(e: Error, name: &str, namespace: &str) -> Error {
    match e {
        Error::Message(m) => {
            Error::Message(m.replacen("{name}", name, 1).replacen("{namespace}", namespace, 1))
        }
        other => other,
    }
}

/// The arguments and flags that select a command's objects.
#[derive(Clone, Debug, Default)]
pub struct ObjectQuery<'a> {
    /// `TYPE NAME`, `TYPE/NAME`
    pub args: &'a [String],
    /// `-f`
    pub files: Option<&'a FileFlags>,
    /// `-l`, `--field-selector`
    pub select: Option<&'a SelectFlags>,
    /// `--all`
    pub all: bool,
    /// `-A`
    pub all_namespaces: bool,
}

/// The arguments and flags that specify the objects of a command.
#[derive(clap::Args, Clone, Debug, Default)]
pub struct TargetFlags {
    /// TYPE NAME… or TYPE/NAME…
    pub resources: Vec<String>,
    #[command(flatten)]
    pub files: FileFlags,
    #[command(flatten)]
    pub select: SelectFlags,
    /// Select all objects of the type
    #[arg(long)]
    pub all: bool,
}

impl TargetFlags {
    /// Whether neither arguments nor files were given.
    pub fn is_empty(&self) -> bool {
        self.resources.is_empty() && self.files.is_empty()
    }

    /// The selection, limited to one namespace.
    pub fn wanted(&self) -> ObjectQuery<'_> {
        ObjectQuery {
            args: &self.resources,
            files: Some(&self.files),
            select: Some(&self.select),
            all: self.all,
            all_namespaces: false,
        }
    }
}

/// kubectl's error message when no resource is specified.
pub const NO_RESOURCES_MESSAGE: &str = "You must provide one or more resources by argument or filename.\nExample resource specifications include:\n   '-f rsrc.yaml'\n   '--filename=rsrc.json'\n   '<resource> <name>'\n   '<resource>'";

/// Fetches the selected objects from the server. Missing objects are returned as errors beside the others.
pub async fn fetch(ctx: &Context, wanted: &ObjectQuery<'_>) -> Result<(Vec<Info>, Vec<Error>)> {
    let http = ctx.http().await?;
    let mut infos = Vec::new();
    let (targets, mut errors) = targets(ctx, wanted).await?;
    for (mut info, is_list) in targets {
        if is_list {
            infos
                .extend(list(ctx, &info.resource, info.namespace.as_deref(), wanted.select).await?);
            continue;
        }
        match http.get(&info.path()).await {
            Ok(object) => {
                info.object = object;
                infos.push(info);
            }
            Err(e @ Error::Status(_)) => errors.push(no_such_type(e, &info.resource)),
            Err(other) => return Err(other),
        }
    }
    Ok((infos, errors))
}

/// Turns the 404 for a resource that the server does not serve into an error that names the type.
pub fn no_such_type(e: Error, resource: &ApiResource) -> Error {
    if e.is_unknown_path() && e.unprefixed() == "the server could not find the requested resource" {
        return Error::msg(format!(
            "the server doesn't have a resource type {:?}",
            resource.plural
        ));
    }
    e
}

/// kubectl's error for names combined with a selector.
pub fn named_and_selected(args: &[String]) -> Error {
    Error::msg(if args.iter().any(|arg| arg.contains('/')) {
        "selectors and the all flag cannot be used when passing resource/name arguments"
    } else {
        "name cannot be provided when a selector is specified"
    })
}

/// Resolves the selection without fetching it. Returns objects by name, types to list (marked `true`), and errors for
/// manifests without a name.
pub async fn targets(
    ctx: &Context,
    wanted: &ObjectQuery<'_>,
) -> Result<(Vec<(Info, bool)>, Vec<Error>)> {
    if let Some(files) = wanted.files.filter(|f| !f.is_empty()) {
        if !wanted.args.is_empty() {
            return Err(Error::msg(
                "when paths, URLs, or stdin is provided as input, you may not specify resource arguments as well",
            ));
        }
        let (infos, errors) = valid_from_files(ctx, files).await?;
        return Ok((infos.into_iter().map(|i| (i, false)).collect(), errors));
    }
    let selects = wanted.select.is_some_and(|s| s.selector.is_some() || s.field_selector.is_some());
    match parse_args(ctx, wanted.args).await? {
        None => Err(Error::msg(NO_RESOURCES_MESSAGE)),
        Some(Selection::Named(_)) if selects || wanted.all => Err(named_and_selected(wanted.args)),
        Some(Selection::Named(_)) if wanted.all_namespaces => {
            Err(Error::msg("a resource cannot be retrieved by name across all namespaces"))
        }
        Some(Selection::Named(named)) => {
            let mut infos = Vec::new();
            for (resource, name) in named {
                infos.push((bare(ctx, resource, &name).await?, false));
            }
            Ok((infos, Vec::new()))
        }
        Some(Selection::Types(types)) => {
            if !selects && !wanted.all && !wanted.all_namespaces {
                return Err(Error::msg("resource(s) were provided, but no name was specified"));
            }
            let mut infos = Vec::new();
            for resource in types {
                let mut info = bare(ctx, resource, "").await?;
                if wanted.all_namespaces {
                    info.namespace = None;
                }
                infos.push((info, true));
            }
            Ok((infos, Vec::new()))
        }
    }
}

/// Creates an `Info` from a name, without fetching the object.
pub async fn bare(ctx: &Context, resource: ApiResource, name: &str) -> Result<Info> {
    let namespace = if resource.namespaced { Some(ctx.namespace().await?) } else { None };
    Ok(Info { resource, namespace, name: name.into(), object: Value::Null, manifest: None })
}

/// Builds the query string for one page of a list.
pub fn list_query(select: Option<&SelectFlags>, limit: u32, token: &str) -> String {
    let mut pairs = Vec::new();
    if let Some(select) = select {
        let flags =
            [("labelSelector", &select.selector), ("fieldSelector", &select.field_selector)];
        for (key, value) in flags {
            if let Some(v) = value.as_ref().filter(|v| !v.is_empty()) {
                pairs.push((key, v.clone()));
            }
        }
    }
    if limit > 0 {
        pairs.push(("limit", limit.to_string()));
    }
    if !token.is_empty() {
        pairs.push(("continue", token.to_owned()));
    }
    query(&pairs)
}

/// Lists all objects of a type that match the selectors.
pub async fn list(
    ctx: &Context,
    resource: &ApiResource,
    namespace: Option<&str>,
    select: Option<&SelectFlags>,
) -> Result<Vec<Info>> {
    let http = ctx.http().await?;
    let mut infos = Vec::new();
    let mut token = String::new();
    loop {
        let path = format!("{}{}", resource.collection(namespace), list_query(select, 500, &token));
        let mut page = http.get(&path).await.map_err(|e| no_such_type(e, resource))?;
        if let Value::Array(items) = page["items"].take() {
            infos.extend(items.into_iter().map(|item| from_item(resource, item)));
        }
        token = page["metadata"]["continue"].as_str().unwrap_or("").to_owned();
        if token.is_empty() {
            return Ok(infos);
        }
    }
}

/// Wraps a list item and adds the `apiVersion` and `kind` that lists omit.
pub fn from_item(resource: &ApiResource, mut item: Value) -> Info {
    item["apiVersion"] = resource.api_version().into();
    item["kind"] = resource.kind.clone().into();
    let text = |field: &str| rkube_api::meta::metadata_str(&item, field).to_owned();
    let namespace = resource.namespaced.then(|| text("namespace"));
    Info { resource: resource.clone(), namespace, name: text("name"), object: item, manifest: None }
}
