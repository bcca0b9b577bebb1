//! The query parameters of get, list and watch, and the state that each reads.

use crate::context::Cx;
use crate::core::Core;
use crate::http::query::Query;
use rkube_api::registry::Kind;
use rkube_api::selector::{FieldSelector, LabelSelector};
use rkube_api::{ApiError, Cause, FieldError, Reason};
use rkube_store::{Compacted, Object, Scope, View, ViewError};
use std::time::Duration;

/// The status cause by which clients recognize a future resource version.
pub const TOO_LARGE_CAUSE: &str = "ResourceVersionTooLarge";

/// How long a read waits for a future revision.
const REVISION_TIMEOUT: Duration = Duration::from_secs(3);

/// `resourceVersionMatch`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Match {
    /// This revision or a later one.
    NotOlderThan,
    /// This revision.
    Exact,
}

/// The parameters of a list or watch.
pub struct ListOptions {
    pub selection: Selection,
    /// The page size; 0 for no limit.
    pub limit: usize,
    /// The `continue` token from the previous page.
    pub continue_token: Option<String>,
    /// The requested resource version.
    pub revision: Option<u64>,
    pub revision_match: Option<Match>,
    /// Whether a watch starts with the existing objects; `None` if unspecified.
    pub send_initial_events: Option<bool>,
    /// Whether a watch sends bookmarks.
    pub bookmarks: bool,
    /// The maximum duration of a watch.
    pub timeout: Option<Duration>,
    /// Whether this member's local state is acceptable, however stale.
    pub stale: bool,
}

/// The label and field selectors of a request.
pub struct Selection {
    pub labels: LabelSelector,
    pub fields: FieldSelector,
}

impl Selection {
    /// Parses the selectors of a request for a kind.
    ///
    /// # Errors
    ///
    /// 400 for an invalid selector or an unsupported field.
    pub fn parse(kind: &Kind, query: &Query) -> Result<Self, ApiError> {
        let labels = match query.text("labelSelector") {
            Some(text) => LabelSelector::parse(text)?,
            None => LabelSelector::everything(),
        };
        let fields = match query.text("fieldSelector") {
            Some(text) => FieldSelector::parse(text)?,
            None => FieldSelector::default(),
        };
        let known = |field: &str| {
            field == "metadata.name"
                || field == "metadata.namespace" && knows_namespace(kind)
                || kind.selectable_fields.iter().any(|f| f == field)
        };
        fields.check(known)?;
        Ok(Selection { labels, fields })
    }

    /// Whether the selectors match every object.
    pub fn is_everything(&self) -> bool {
        self.labels.selects_everything() && self.fields.selects_everything()
    }

    /// Whether an object matches.
    pub fn matches(&self, kind: &Kind, object: &Object) -> bool {
        if !self.labels.matches(&*object.header.labels) {
            return false;
        }
        if self.fields.selects_everything() {
            return true;
        }
        let converted: Vec<String>;
        let position = |field: &str| kind.selectable_fields.iter().position(|f| f == field);
        match kind.stored_as {
            None => self.fields.matches(|field| match field {
                "metadata.name" => Some(&*object.key.name),
                "metadata.namespace" => Some(&*object.key.namespace),
                _ => object.header.fields.get(position(field)?).map(|v| &**v),
            }),
            Some(_) => {
                let value = super::value_of(kind, object).unwrap_or_default();
                converted = kind.strategy.selectable_values(&value);
                self.fields.matches(|field| match field {
                    "metadata.name" => Some(&*object.key.name),
                    "metadata.namespace" => Some(&*object.key.namespace),
                    _ => converted.get(position(field)?).map(String::as_str),
                })
            }
        }
    }

    /// A term of the store's index that covers all matching objects, if there is one.
    pub fn index_term(&self, kind: &Kind) -> Option<String> {
        let exact = |field: &str| self.fields.exact(field).filter(|v| !v.is_empty());
        match kind.store_resource().as_str() {
            "pods" => exact("spec.nodeName").map(|node| format!("node={node}")),
            "events" => exact("involvedObject.uid")
                .or_else(|| exact("regarding.uid"))
                .map(|uid| format!("involved={uid}")),
            _ => None,
        }
    }

    /// The narrowest scope that contains all matching objects.
    pub fn scope(&self, kind: &Kind, namespace: &str, name: Option<&str>) -> Scope {
        let mut scope = Scope::all(&kind.store_resource());
        if !kind.namespaced {
            scope.namespace = Some("".into());
        } else if !namespace.is_empty() {
            scope.namespace = Some(namespace.into());
        } else {
            scope.namespace = self.fields.exact("metadata.namespace").map(Into::into);
        }
        scope.name = name.or_else(|| self.fields.exact("metadata.name")).map(Into::into);
        scope
    }
}

impl ListOptions {
    /// Parses the options of a list or watch.
    ///
    /// # Errors
    ///
    /// 400 for an invalid value and 422 for an invalid combination, with upstream's messages.
    pub fn parse(kind: &Kind, cx: &Cx, watching: bool) -> Result<Self, ApiError> {
        let query = &cx.query;
        let matching = query.get("resourceVersionMatch").unwrap_or("");
        let options = ListOptions {
            selection: Selection::parse(kind, query)?,
            limit: query.number("limit")?.unwrap_or(0).max(0) as usize,
            continue_token: query.text("continue").map(str::to_owned),
            revision: revision(query)?,
            revision_match: match matching {
                "Exact" => Some(Match::Exact),
                "NotOlderThan" => Some(Match::NotOlderThan),
                _ => None,
            },
            send_initial_events: query.flag("sendInitialEvents"),
            bookmarks: query.flag("allowWatchBookmarks").unwrap_or(false),
            stale: allows_stale(cx)?,
            timeout: query
                .number("timeoutSeconds")?
                .filter(|s| *s > 0)
                .map(|s| Duration::from_secs(s.min(i64::from(u32::MAX)) as u64)),
        };
        let errors =
            if watching { options.watch_errors(matching) } else { options.list_errors(matching) };
        if !errors.is_empty() {
            return Err(ApiError::invalid("meta.k8s.io", "ListOptions", "", &errors));
        }
        let later_page = options.continue_token.is_some() && !watching;
        if later_page && options.revision.is_some_and(|r| r > 0) {
            return Err(ApiError::bad_request(
                "specifying resource version is not allowed when using continue",
            ));
        }
        Ok(options)
    }

    /// Validates the combination of options for a list.
    fn list_errors(&self, matching: &str) -> Vec<FieldError> {
        let mut errors = Vec::new();
        if !matching.is_empty() {
            if self.revision.is_none() {
                errors.push(match_forbidden(
                    "resourceVersionMatch is forbidden unless resourceVersion is provided",
                ));
            }
            if self.continue_token.is_some() {
                errors.push(match_forbidden(
                    "resourceVersionMatch is forbidden when continue is provided",
                ));
            }
            if self.revision_match.is_none() {
                errors.push(match_unknown(matching, &["Exact", "NotOlderThan", ""]));
            }
            if self.revision_match == Some(Match::Exact) && self.revision == Some(0) {
                errors.push(match_forbidden(
                    "resourceVersionMatch \"exact\" is forbidden for resourceVersion \"0\"",
                ));
            }
        }
        if self.send_initial_events.is_some() {
            errors.push(FieldError::Forbidden {
                path: "sendInitialEvents".into(),
                detail: "sendInitialEvents is forbidden for list".into(),
            });
        }
        errors
    }

    /// Validates the combination of options for a watch.
    fn watch_errors(&self, matching: &str) -> Vec<FieldError> {
        let mut errors = Vec::new();
        let fits = self.revision_match == Some(Match::NotOlderThan);
        if self.send_initial_events.is_some() && !fits {
            errors.push(match_forbidden(
                "sendInitialEvents requires setting resourceVersionMatch to NotOlderThan",
            ));
        }
        if !matching.is_empty() {
            if self.send_initial_events.is_none() {
                errors.push(match_forbidden(
                    "resourceVersionMatch is forbidden for watch unless sendInitialEvents is provided",
                ));
            }
            if !fits {
                errors.push(match_unknown(matching, &["NotOlderThan"]));
            }
            if self.continue_token.is_some() {
                errors.push(match_forbidden(
                    "resourceVersionMatch is forbidden when continue is provided",
                ));
            }
        }
        errors
    }

    /// The state that a list reads.
    ///
    /// # Errors
    ///
    /// 410 for an expired revision, 504 for a future revision that does not arrive in time.
    pub async fn view(&self, api: &Core, scope: &Scope) -> Result<View, ApiError> {
        match (self.revision, self.revision_match) {
            (Some(revision), Some(Match::Exact)) => exact(api, revision, scope).await,
            (revision, _) => self.latest(api, revision).await,
        }
    }

    /// The state at `revision` or later. Unless stale reads are allowed, the read is linearizable, so a client that
    /// moves between members never goes back in time.
    ///
    /// # Errors
    ///
    /// 503 without a leader, 504 for a future revision that does not arrive in time.
    pub async fn latest(&self, api: &Core, revision: Option<u64>) -> Result<View, ApiError> {
        latest(api, revision, self.stale).await
    }
}

/// Parses the `resourceVersion` parameter.
///
/// # Errors
///
/// 400 if it is not a number.
pub fn revision(query: &Query) -> Result<Option<u64>, ApiError> {
    query
        .text("resourceVersion")
        .map(|text| {
            text.parse().map_err(|_| {
                ApiError::bad_request(format!(
                    "invalid resource version: resourceVersion: Invalid value: {text:?}: strconv.ParseUint: parsing {text:?}: invalid syntax"
                ))
            })
        })
        .transpose()
}

fn match_forbidden(why: &str) -> FieldError {
    FieldError::Forbidden { path: "resourceVersionMatch".into(), detail: why.into() }
}

fn match_unknown(word: &str, known: &[&str]) -> FieldError {
    FieldError::NotSupported {
        path: "resourceVersionMatch".into(),
        value: word.into(),
        supported: known.iter().map(|word| (*word).to_owned()).collect(),
    }
}

/// Whether `metadata.namespace` is a selectable field. It is for every kind except namespaces and nodes, whose
/// selectable fields upstream lists explicitly.
fn knows_namespace(kind: &Kind) -> bool {
    kind.namespaced
        || !(kind.group.is_empty() && matches!(kind.plural.as_str(), "namespaces" | "nodes"))
}

/// The state that a get reads.
///
/// # Errors
///
/// 504 for a future revision that does not arrive in time.
pub async fn view_for_read(api: &Core, cx: &Cx) -> Result<View, ApiError> {
    let stale = allows_stale(cx)?;
    if stale {
        warn_stale(api, cx);
    }
    latest(api, revision(&cx.query)?, stale).await
}

/// Whether the client accepts this member's local state, however stale (`allowStale=true`).
///
/// # Errors
///
/// 400 for a value that is not a boolean, because stale reads must be requested explicitly.
fn allows_stale(cx: &Cx) -> Result<bool, ApiError> {
    match cx.query.get("allowStale") {
        None | Some("false" | "0") => Ok(false),
        Some("true" | "1" | "") => Ok(true),
        Some(other) => Err(ApiError::bad_request(format!(
            "strconv.ParseBool: parsing {other:?}: invalid syntax"
        ))),
    }
}

/// Adds a warning that reports how stale the read may be.
pub fn warn_stale(api: &Core, cx: &Cx) {
    let name = api.storage.own_name();
    let silence = api.storage.leader_contact().as_secs();
    cx.warn([format!(
        "may be stale: member {name} has had no contact with a leader for {silence} s"
    )]);
}

async fn latest(api: &Core, revision: Option<u64>, stale: bool) -> Result<View, ApiError> {
    let view = if stale { api.storage.view() } else { api.storage.fresh_view().await? };
    match revision {
        Some(revision) if view.revision() < revision => reached(api, revision).await,
        _ => Ok(view),
    }
}

/// The state of a scope at exactly this revision.
///
/// # Errors
///
/// 410 for a revision that has expired (see [`crate::storage::retention`]), 504 for a future revision that does not
/// arrive in time.
pub async fn exact(api: &Core, revision: u64, scope: &Scope) -> Result<View, ApiError> {
    let oldest = api.retention.oldest(&reached(api, revision).await?, scope);
    if revision < oldest {
        return Err(view_error(Compacted { requested: revision, oldest }.into()));
    }
    api.storage.view_at(revision, &scope.resource).await.map_err(view_error)
}

/// Waits until the local state has reached `revision`, and returns it.
///
/// # Errors
///
/// 504 with the cause that clients look for.
pub async fn reached(api: &Core, revision: u64) -> Result<View, ApiError> {
    let waited = tokio::time::timeout(REVISION_TIMEOUT, api.storage.reach(revision)).await;
    let view = api.storage.view();
    if waited.is_ok() && view.revision() >= revision {
        Ok(view)
    } else {
        Err(too_large(revision, view.revision()))
    }
}

/// 504 for a future revision.
pub fn too_large(revision: u64, current: u64) -> ApiError {
    let mut error = ApiError::new(
        Reason::Timeout,
        format!("Timeout: Too large resource version: {revision}, current: {current}"),
    );
    error.causes.push(Cause {
        reason: TOO_LARGE_CAUSE.into(),
        message: "Too large resource version".into(),
        field: String::new(),
    });
    error.retry_after_seconds = Some(1);
    error
}

/// Converts the store's error for an unavailable revision.
fn view_error(error: ViewError) -> ApiError {
    match error {
        ViewError::Compacted(gone) => ApiError::expired(format!(
            "The resourceVersion for the provided list is too old: {} ({})",
            gone.requested, gone.oldest
        )),
        ViewError::Future { requested, current } => too_large(requested, current),
    }
}
