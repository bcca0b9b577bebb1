//! Server-side apply and the tracking of field managers in `metadata.managedFields`.
//!
//! Each write belongs to a manager. A manager that applies owns exactly the fields of its last configuration; any other
//! manager owns the fields that it last changed. An entry is identified by manager, operation and subresource, and for
//! updates also by API version. Invariant: several managers own a path only if all of them applied it with the same
//! value, or it has not changed since the first of them set it. Objects are passed and returned with packed fields
//! ([`super::managed`]).

use super::fieldset::FieldSet;
use super::structured::{self, Comparison};
use crate::error::{ApiError, Cause, Reason};
use crate::json_scan::Scanner;
use crate::meta::LAST_APPLIED;
use crate::meta::{self, GroupVersionKind};
use crate::object;
use crate::schema::{Schema, TypeId, make_explicit};
use jiff::Timestamp;
use serde_json::{Map, Value, json};

/// Beyond this many update entries, the oldest are merged (as upstream does).
const MAX_UPDATE_ENTRIES: usize = 10;
/// The manager of the merged entry.
const ANCIENT_CHANGES_MANAGER: &str = "ancient-changes";
/// The manager of the fields that existed before ownership was tracked.
const BEFORE_FIRST_APPLY_MANAGER: &str = "before-first-apply";
/// Fields that never have an owner.
const UNOWNED_FIELDS: [&str; 11] = [
    "apiVersion",
    "kind",
    "metadata.creationTimestamp",
    "metadata.deletionTimestamp",
    "metadata.generation",
    "metadata.managedFields",
    "metadata.name",
    "metadata.namespace",
    "metadata.resourceVersion",
    "metadata.selfLink",
    "metadata.uid",
];
/// The size limit of an object's annotations, in bytes.
const MAX_ANNOTATION_BYTES: usize = 256 << 10;

/// The field manager and context of a write.
#[derive(Clone, Copy, Debug)]
pub struct Writer<'a> {
    /// `fieldManager`, or the first part of the user agent.
    pub manager: &'a str,
    /// The API version of the request.
    pub api_version: &'a str,
    /// `status`, `scale`, …; empty for the object itself.
    pub subresource: &'a str,
    /// Fields that this endpoint does not write, such as `status`.
    pub ignored: &'a [&'a str],
    /// The time of the write.
    pub now: Timestamp,
}

impl Writer<'_> {
    /// Removes the fields that this write cannot own or take from others.
    fn restrict(&self, set: &mut FieldSet) {
        if let Some(metadata) = set.children.get_mut("f:metadata") {
            metadata.member = false;
        }
        UNOWNED_FIELDS.iter().chain(self.ignored).for_each(|path| set.remove(path));
    }

    fn restricted(&self, mut diff: Comparison) -> Comparison {
        self.restrict(&mut diff.changed);
        self.restrict(&mut diff.removed);
        diff
    }
}

/// Updates `managedFields` of `new` after a create (`old` is None), an update, or a patch other than
/// apply. A client resets all ownership by sending `[{}]`. An existing object without managers gets
/// none until it is applied.
pub fn track_update(
    schema: &Schema,
    ty: TypeId,
    old: Option<&Value>,
    new: &mut Value,
    writer: &Writer<'_>,
) {
    let entries = match Sent::of(new, old, writer) {
        Sent::Reset => Value::Null,
        Sent::Kept => raw_entries(old),
        Sent::Own => taken_entries(new),
    };
    if old.is_some() && entries.is_null() {
        return set_managed_fields(new, entries);
    }
    let diff = structured::compare_stored(schema, ty, old.unwrap_or(&json!({})), new);
    let diff = writer.restricted(diff);
    if diff == Comparison::default() {
        return set_managed_fields(new, entries);
    }
    let mut entries = LazyEntry::all(entries);
    let own = entries.iter().position(|e| e.is_update_of(writer));
    for (i, entry) in entries.iter_mut().enumerate() {
        if Some(i) != own {
            entry.subtract(&diff.changed);
        }
        entry.subtract(&diff.removed);
    }
    if !diff.changed.is_empty() {
        let own = own.unwrap_or_else(|| {
            entries.push(LazyEntry::Parsed(Entry::of(writer, false)));
            entries.len() - 1
        });
        entries[own].record(diff.changed, writer.now);
    }
    set_managed_fields(new, encode(entries));
}

/// Restores the old `managedFields` if the write changes nothing but their times, so that it is not
/// stored. That happens whenever a client sends a value that the server drops or normalizes.
pub fn ignore_new_times(new: &mut Value, old: &Value) {
    fn same_except(new: &Value, old: &Value, keys: &[&str]) -> bool {
        let [new, old] = [new, old].map(|value| {
            let fields = value.as_object().into_iter().flatten();
            fields.filter(|(key, _)| !keys.contains(&key.as_str()))
        });
        new.eq(old)
    }
    let metadata = &new["metadata"];
    let before = &old["metadata"];
    if let (Some(entries), Some(stored)) =
        (metadata["managedFields"].as_array(), before["managedFields"].as_array())
        && entries != stored
        && entries.len() == stored.len()
        && entries.iter().all(|entry| stored.iter().any(|s| same_except(entry, s, &["time"])))
        && same_except(metadata, before, &["managedFields", "resourceVersion"])
        && same_except(new, old, &["metadata"])
    {
        set_managed_fields(new, raw_entries(Some(old)));
    }
}

/// Applies `config` as `writer` to the live object, or to an empty one, and returns the new object.
/// Fields that this manager applied before and now omits are removed, unless another manager owns
/// them.
///
/// The configuration is taken literally, so `false`, `[]` and null overwrite values and are owned.
/// The caller must therefore decode the result under the schema and default it. `uid` and
/// `resourceVersion` of the configuration pass through.
///
/// # Errors
/// Without `force`, 409 with one cause for each changed field that another manager owns.
pub fn apply(
    schema: &Schema,
    ty: TypeId,
    live: Option<&Value>,
    config: &Value,
    writer: &Writer<'_>,
    force: bool,
) -> Result<Value, ApiError> {
    check_config(config)?;
    let config = without_managed_fields(config);
    let mut set = structured::field_set(schema, ty, &config).map_err(|e| untyped(&config, &e))?;
    writer.restrict(&mut set);
    let mut entries = decode(&raw_entries(live));
    if entries.is_empty() {
        entries.extend(live.and_then(|live| unmanaged(schema, ty, live, writer)));
    }
    let own = entries.iter().position(|e| e.is_apply_of(writer));
    let last = own.map(|i| entries.remove(i));
    let mut live = live.cloned().unwrap_or_else(|| json!({}));
    make_explicit(schema, ty, &mut live);
    let mut merged = live.clone();
    structured::merge(schema, ty, &mut merged, &config);
    if let Some(last) = &last {
        let mut owned = set.clone();
        entries.iter().for_each(|entry| owned.union(entry.set.clone()));
        // Never prune `metadata`: it holds the object's name.
        owned.children.entry("f:metadata".into()).or_default().member = true;
        structured::prune(schema, ty, &mut merged, &last.set, &owned);
    }
    let diff = writer.restricted(structured::compare(schema, ty, &live, &merged));
    if !force {
        let mut contested = diff.changed.clone();
        contested.subtract(&client_side_fields(schema, ty, &live, writer).unwrap_or_default());
        let conflicts = conflicts(&entries, &contested);
        if !conflicts.is_empty() {
            return Err(conflict_error(&conflicts));
        }
    }
    for entry in &mut entries {
        entry.set.subtract(&diff.changed);
        entry.set.subtract(&diff.removed);
    }
    let time = match last {
        Some(last) if merged == live => last.time,
        _ => shown_time(writer.now),
    };
    sync_last_applied(&mut merged, &config, writer);
    entries.push(Entry { set, time, ..Entry::of(writer, true) });
    set_managed_fields(&mut merged, encode(entries.into_iter().map(LazyEntry::Parsed).collect()));
    Ok(merged)
}

/// One entry of `managedFields`.
#[derive(Clone, Debug, Default, PartialEq)]
struct Entry {
    manager: String,
    applies: bool,
    api_version: String,
    subresource: String,
    time: Option<String>,
    set: FieldSet,
}

impl Entry {
    fn of(writer: &Writer<'_>, applies: bool) -> Self {
        Entry {
            manager: writer.manager.into(),
            applies,
            api_version: writer.api_version.into(),
            subresource: writer.subresource.into(),
            time: shown_time(writer.now),
            set: FieldSet::default(),
        }
    }

    fn is_apply_of(&self, writer: &Writer<'_>) -> bool {
        self.applies && self.manager == writer.manager && self.subresource == writer.subresource
    }

    /// The manager's name as a conflict message prints it.
    fn shown(&self) -> String {
        let mut out = format!("{:?}", self.manager);
        if !self.subresource.is_empty() {
            out.push_str(&format!(" with subresource {:?}", self.subresource));
        }
        if !self.applies {
            out.push_str(&format!(" using {}", self.api_version));
        }
        out
    }

    fn decode(value: &Value) -> Option<Entry> {
        let text = |key: &str| value.get(key).and_then(Value::as_str).unwrap_or("").to_string();
        let applies = match value.get("operation")?.as_str()? {
            "Apply" => true,
            "Update" => false,
            _ => return None,
        };
        let set = match value.get("fieldsV1") {
            Some(fields) => serde_json::from_str(fields.as_str()?).ok()?,
            None => FieldSet::default(),
        };
        let time = value.get("time").and_then(Value::as_str).map(String::from);
        Some(Entry {
            manager: text("manager"),
            applies,
            api_version: text("apiVersion"),
            subresource: text("subresource"),
            time,
            set,
        })
    }

    fn encode(&self) -> Value {
        let mut map = Map::new();
        map.insert("manager".into(), self.manager.clone().into());
        map.insert("operation".into(), if self.applies { "Apply" } else { "Update" }.into());
        map.insert("apiVersion".into(), self.api_version.clone().into());
        if let Some(time) = &self.time {
            map.insert("time".into(), time.clone().into());
        }
        map.insert("fieldsType".into(), "FieldsV1".into());
        // Serialization cannot fail: a field set contains only string keys.
        map.insert("fieldsV1".into(), serde_json::to_string(&self.set).unwrap_or_default().into());
        if !self.subresource.is_empty() {
            map.insert("subresource".into(), self.subresource.clone().into());
        }
        Value::Object(map)
    }
}

/// An entry of `managedFields`, parsed on demand. Most writes touch few entries, and parsing one costs more than the
/// rest of the tracking, so untouched entries pass through unparsed.
enum LazyEntry {
    /// The entry as stored in the object.
    Raw(Value),
    /// Parsed for modification.
    Parsed(Entry),
}

/// The identity and sort key of an entry: applies first, then by time and name.
type EntryKey<'a> = (bool, Option<&'a str>, &'a str, &'a str, &'a str);

impl LazyEntry {
    /// All entries of a list, skipping invalid ones.
    fn all(entries: Value) -> Vec<LazyEntry> {
        let Value::Array(list) = entries else { return Vec::new() };
        let known = |e: &Value| matches!(text_of(e, "operation"), "Apply" | "Update");
        list.into_iter().filter(known).map(LazyEntry::Raw).collect()
    }

    fn key(&self) -> EntryKey<'_> {
        match self {
            LazyEntry::Raw(value) => (
                text_of(value, "operation") != "Apply",
                value.get("time").and_then(Value::as_str),
                text_of(value, "manager"),
                text_of(value, "apiVersion"),
                text_of(value, "subresource"),
            ),
            LazyEntry::Parsed(e) => {
                (!e.applies, e.time.as_deref(), &e.manager, &e.api_version, &e.subresource)
            }
        }
    }

    fn is_update_of(&self, writer: &Writer<'_>) -> bool {
        let (updates, _, manager, api_version, subresource) = self.key();
        updates
            && (manager, api_version, subresource)
                == (writer.manager, writer.api_version, writer.subresource)
    }

    fn is_empty(&self) -> bool {
        match self {
            LazyEntry::Raw(value) => {
                value.get("fieldsV1").and_then(Value::as_str).is_none_or(|text| text == "{}")
            }
            LazyEntry::Parsed(entry) => entry.set.is_empty(),
        }
    }

    fn subtract(&mut self, paths: &FieldSet) {
        match self {
            LazyEntry::Raw(value) if count_owned(value, paths) == 0 => {}
            _ => self.read().set.subtract(paths),
        }
    }

    /// Adds the paths that the entry's manager changed. A manager mostly changes the same paths as before.
    fn record(&mut self, changed: FieldSet, now: Timestamp) {
        match self {
            LazyEntry::Raw(value) if count_owned(value, &changed) == changed.len() => {
                value["time"] = shown_time(now).into();
            }
            _ => {
                let entry = self.read();
                entry.set.union(changed);
                entry.time = shown_time(now);
            }
        }
    }

    fn read(&mut self) -> &mut Entry {
        loop {
            match self {
                LazyEntry::Parsed(entry) => return entry,
                LazyEntry::Raw(value) => {
                    *self = LazyEntry::Parsed(Entry::decode(value).unwrap_or_default());
                }
            }
        }
    }

    fn encode(self) -> Value {
        match self {
            LazyEntry::Raw(value) => value,
            LazyEntry::Parsed(entry) => entry.encode(),
        }
    }
}

/// How many of the paths an entry's packed fields contain. Zero if they cannot be parsed.
fn count_owned(entry: &Value, paths: &FieldSet) -> usize {
    if paths.is_empty() {
        return 0;
    }
    paths.count_in(&mut Scanner::new(text_of(entry, "fieldsV1"))).unwrap_or(0)
}

fn text_of<'v>(entry: &'v Value, key: &str) -> &'v str {
    entry.get(key).and_then(Value::as_str).unwrap_or("")
}

/// The `managedFields` that a client sent.
enum Sent {
    /// Nothing, an empty list, invalid entries, or anything through a subresource: the stored
    /// entries remain.
    Kept,
    /// `[{}]`
    Reset,
    /// The stored entries, or valid ones that replace them.
    Own,
}

impl Sent {
    fn of(new: &Value, old: Option<&Value>, writer: &Writer<'_>) -> Sent {
        let sent = meta::at(new, &["metadata", "managedFields"]);
        if old.is_some_and(|old| meta::at(old, &["metadata", "managedFields"]) == sent) {
            return Sent::Own;
        }
        match sent.and_then(Value::as_array).map(Vec::as_slice) {
            _ if !writer.subresource.is_empty() || old.is_none() => Sent::Kept,
            Some([only]) if *only == json!({}) => Sent::Reset,
            Some(list @ [_, ..]) if list.iter().all(|e| Entry::decode(e).is_some()) => Sent::Own,
            _ => Sent::Kept,
        }
    }
}

fn raw_entries(object: Option<&Value>) -> Value {
    object.and_then(|o| meta::at(o, &["metadata", "managedFields"])).cloned().unwrap_or(Value::Null)
}

/// Takes the entries out of an object, because they are about to be replaced.
fn taken_entries(object: &mut Value) -> Value {
    meta::at_mut(object, &["metadata", "managedFields"]).map_or(Value::Null, Value::take)
}

fn decode(entries: &Value) -> Vec<Entry> {
    entries.as_array().into_iter().flatten().filter_map(Entry::decode).collect()
}

/// Drops empty entries, merges excess ones, and sorts as upstream does.
fn encode(mut entries: Vec<LazyEntry>) -> Value {
    entries.retain(|e| !e.is_empty());
    fold_ancient(&mut entries);
    entries.sort_by(|a, b| a.key().cmp(&b.key()));
    if entries.is_empty() {
        Value::Null
    } else {
        entries.into_iter().map(LazyEntry::encode).collect::<Vec<_>>().into()
    }
}

/// Merges the oldest update entries into one per API version, until at most [`MAX_UPDATE_ENTRIES`] remain.
fn fold_ancient(entries: &mut Vec<LazyEntry>) {
    if entries.len() <= MAX_UPDATE_ENTRIES {
        return;
    }
    let mut updates: Vec<LazyEntry> = Vec::new();
    let mut others: Vec<LazyEntry> = Vec::new();
    for entry in entries.drain(..) {
        if entry.key().0 { updates.push(entry) } else { others.push(entry) }
    }
    updates.sort_by(|a, b| (a.key().1, a.key().2).cmp(&(b.key().1, b.key().2)));
    let mut folded: Vec<LazyEntry> = Vec::new();
    let mut left = updates.len();
    for mut entry in updates {
        if left <= MAX_UPDATE_ENTRIES {
            folded.push(entry);
            continue;
        }
        let version = entry.key().3.to_owned();
        let Some(bucket) = folded.iter_mut().find(|b| b.key().3 == version) else {
            folded.push(entry);
            continue;
        };
        left -= 1;
        let gone = entry.read();
        let into = bucket.read();
        into.set.union(std::mem::take(&mut gone.set));
        into.time = into.time.take().max(gone.time.take());
        into.manager = ANCIENT_CHANGES_MANAGER.into();
        into.subresource = String::new();
    }
    entries.append(&mut folded);
    entries.append(&mut others);
}

fn set_managed_fields(object: &mut Value, entries: Value) {
    let Some(object) = object.as_object_mut() else { return };
    let metadata = object.entry("metadata").or_insert_with(|| json!({}));
    let Some(metadata) = metadata.as_object_mut() else { return };
    match entries {
        Value::Null => metadata.remove("managedFields"),
        entries => metadata.insert("managedFields".into(), entries),
    };
}

fn without_managed_fields(config: &Value) -> Value {
    let mut config = config.clone();
    set_managed_fields(&mut config, Value::Null);
    config
}

fn shown_time(now: Timestamp) -> Option<String> {
    Some(now.strftime("%Y-%m-%dT%H:%M:%SZ").to_string())
}

fn check_config(config: &Value) -> Result<(), ApiError> {
    if !config.is_object() {
        return Err(ApiError::bad_request("an applied configuration must be an object"));
    }
    match config.pointer("/metadata/managedFields") {
        None | Some(Value::Null) => Ok(()),
        Some(Value::Array(list)) if list.is_empty() => Ok(()),
        Some(_) => Err(ApiError::bad_request("metadata.managedFields must be nil")),
    }
}

/// Rejects a configuration whose `apiVersion` differs from the endpoint's.
///
/// # Errors
/// 400 with upstream's message.
pub fn check_version(api_version: &str, config: &Value) -> Result<(), ApiError> {
    let sent = config.get("apiVersion").and_then(Value::as_str).unwrap_or("");
    if sent == api_version {
        return Ok(());
    }
    Err(ApiError::bad_request(format!(
        "Incorrect version specified in apply patch. Specified patch version: {sent}, expected: {api_version}"
    )))
}

/// Rejects a configuration of another kind, with unknown fields, or with values of the wrong type.
///
/// # Errors
/// 500 with upstream's message.
pub fn check_types(
    schema: &Schema,
    ty: TypeId,
    kind: &str,
    config: &Value,
) -> Result<(), ApiError> {
    let text = |key: &str| config.get(key).and_then(Value::as_str).unwrap_or("");
    if text("kind") != kind {
        let gvk = GroupVersionKind::new(text("apiVersion"), text("kind"));
        let why = format!("no corresponding type for {}", full_name(&gvk));
        return Err(untyped(config, &why));
    }
    structured::field_set(schema, ty, config).map(|_| ()).map_err(|e| untyped(config, &e))
}

/// Formats a kind as in `apps/v1, Kind=Deployment`.
fn full_name(gvk: &GroupVersionKind) -> String {
    if gvk.group.is_empty() {
        format!("{}, Kind={}", gvk.version, gvk.kind)
    } else {
        format!("{}/{}, Kind={}", gvk.group, gvk.version, gvk.kind)
    }
}

/// The error for a configuration that does not match its type.
fn untyped(config: &Value, why: &str) -> ApiError {
    let text = |key: &str| config.get(key).and_then(Value::as_str).unwrap_or("");
    let gvk = GroupVersionKind::new(text("apiVersion"), text("kind"));
    let name = object::name(config);
    let namespace = object::namespace(config);
    let full = full_name(&gvk);
    ApiError::new(
        Reason::Unknown,
        format!("failed to create typed patch object ({namespace}/{name}; {full}): {why}"),
    )
}

/// An entry that owns all fields of an object without managers, so that the first apply does not silently overwrite
/// other clients' values.
fn unmanaged(schema: &Schema, ty: TypeId, live: &Value, writer: &Writer<'_>) -> Option<Entry> {
    let set = writer.restricted(structured::compare_stored(schema, ty, &json!({}), live)).changed;
    let writer = Writer { manager: BEFORE_FIRST_APPLY_MANAGER, ..*writer };
    let entry = Entry { set, ..Entry::of(&writer, false) };
    (!entry.set.is_empty()).then_some(entry)
}

/// For each manager, the fields that it owns and this write changes.
fn conflicts(entries: &[Entry], changed: &FieldSet) -> Vec<(String, FieldSet)> {
    entries
        .iter()
        .map(|e| (e.shown(), e.set.intersection(changed)))
        .filter(|(_, set)| !set.is_empty())
        .collect()
}

/// The fields that still have the value of the last client-side `kubectl apply`. A server-side apply
/// by `kubectl` takes them over without a conflict.
fn client_side_fields(
    schema: &Schema,
    ty: TypeId,
    live: &Value,
    writer: &Writer<'_>,
) -> Option<FieldSet> {
    if writer.manager != "kubectl" {
        return None;
    }
    let annotation = meta::at(live, &["metadata", "annotations", LAST_APPLIED])?;
    let last: Value = serde_json::from_str(annotation.as_str()?).ok()?;
    let mut fields = structured::field_set(schema, ty, &last).ok()?;
    let drift = structured::compare(schema, ty, &last, live);
    fields.subtract(&drift.changed);
    fields.subtract(&drift.removed);
    Some(fields)
}

/// Updates the last-applied annotation of client-side apply, if the object has one and the manager is `kubectl`.
fn sync_last_applied(merged: &mut Value, config: &Value, writer: &Writer<'_>) {
    if writer.manager != "kubectl" {
        return;
    }
    let annotations = merged.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut);
    let Some(annotations) = annotations else { return };
    let Some(kept) = annotations.get_mut(LAST_APPLIED).filter(|v| **v != "") else { return };
    let mut config = config.clone();
    if let Some(sent) = config.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut) {
        sent.remove(LAST_APPLIED);
    }
    let text = format!("{config}\n");
    if text.len() <= MAX_ANNOTATION_BYTES {
        *kept = text.into();
    } else {
        annotations.remove(LAST_APPLIED);
    }
}

fn conflict_error(conflicts: &[(String, FieldSet)]) -> ApiError {
    let mut managers: Vec<(&String, Vec<String>)> =
        conflicts.iter().map(|(manager, set)| (manager, set.paths())).collect();
    managers.sort();
    let cause = |manager: &str, path: &String| Cause {
        reason: "FieldManagerConflict".into(),
        message: format!("conflict with {manager}"),
        field: path.clone(),
    };
    let causes: Vec<Cause> = managers
        .iter()
        .flat_map(|(manager, paths)| paths.iter().map(|path| cause(manager, path)))
        .collect();
    let message = match &causes[..] {
        [one] => format!("Apply failed with 1 conflict: {}: {}", one.message, one.field),
        _ => {
            let mut lines = Vec::new();
            for (manager, paths) in &managers {
                lines.push(format!("conflicts with {manager}:"));
                lines.extend(paths.iter().map(|path| format!("- {path}")));
            }
            format!("Apply failed with {} conflicts: {}", causes.len(), lines.join("\n"))
        }
    };
    let mut error = ApiError::new(Reason::Conflict, message);
    error.causes = causes;
    error
}

#[cfg(test)]
mod tests;
