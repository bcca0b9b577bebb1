//! The requests for changes: a page of them, and the versions of an object around one.

use super::access::{Access, namespace_of, time_of};
use super::path::parse_time;
use super::scan::{self, Subject};
use super::state::mark_redacted;
use super::writes::decode;
use crate::context::Cx;
use crate::core::Core;
use crate::crd::versions::to_served_one;
use crate::http::query::Query as Parameters;
use crate::object::{key_of, value_of};
use jiff::Timestamp;
use rkube_api::registry::Kind;
use rkube_api::{ApiError, Reason};
use rkube_store::{
    GapReason, JournalError, JournalReader, Key, Object, Operation, Scope, Selector,
};
use rkube_wire::history::{DEFAULT_LIMIT, Gap, History, MAX_LIMIT, Query, Versions};
use serde_json::Value;
use std::sync::Arc;

/// How many changes of a later object of the same name are skipped in search of a deletion.
const MAX_SKIPPED_CHANGES: usize = 10_000;

/// Reads a page of the history of an authorized object, or else of a timeline.
///
/// # Errors
///
/// 400 for an invalid parameter.
pub async fn changes(
    access: &Access,
    object: Option<Key>,
    parameters: &Parameters,
) -> Result<History, ApiError> {
    let query = parse_query(parameters)?;
    let subject = match (object, parameters.text("namespace")) {
        (Some(key), _) => Subject::Object(key),
        (None, Some(namespace)) => Subject::Namespace(namespace.into()),
        (None, None) => Subject::Cluster,
    };
    let read = access.read(move |journal, access| {
        if let Subject::Object(key) = &subject {
            // Fails for a resource that the journal omits, which would otherwise seem unchanged.
            journal.object_at(key, journal.current().revision())?;
        }
        // The microsecond before, so that a write at exactly `since` is included.
        let start = query.since.map_or(Ok(0), |time| revision_at(journal, time, -1))?;
        let last = query.until.map_or(Ok(u64::MAX), |time| revision_at(journal, time, 0))?;
        let end = last.saturating_add(1).min(query.before.unwrap_or(u64::MAX));
        let limit = query.limit.unwrap_or(DEFAULT_LIMIT);
        let page = scan::page((journal, access), &subject, &query, start..end, limit)?;
        let mut coverage = journal.coverage();
        let mut gaps = Vec::from_iter(coverage.gaps.iter().rev().map(|gap| Gap {
            from: time_of(gap.from),
            to: time_of(gap.until),
            reason: gap.reason.to_string(),
        }));
        for (namespace, start) in journal.later_starts() {
            match &subject {
                Subject::Cluster => gaps.push(Gap {
                    from: time_of(coverage.start.time),
                    to: time_of(start.time),
                    reason: format!("in namespace {namespace:?} only, {}", GapReason::MaxShare),
                }),
                Subject::Namespace(name) if name == namespace => coverage.start = start,
                Subject::Object(key) if &*key.namespace == namespace => coverage.start = start,
                _ => {}
            }
        }
        let is_in_period = |gap: &Gap| {
            query.since.is_none_or(|since| since <= gap.to)
                && query.until.is_none_or(|until| gap.from <= until)
        };
        Ok(History {
            member: access.member(),
            retained_since: Some(time_of(coverage.start.time)),
            start_reason: coverage.start.reason.map(|why| why.to_string()).unwrap_or_default(),
            gaps: gaps.into_iter().filter(is_in_period).collect(),
            ..page
        })
    });
    read.await
}

/// The last retained revision at or before a time plus an offset in microseconds.
fn revision_at(journal: &JournalReader, time: Timestamp, offset: i64) -> Result<u64, JournalError> {
    match journal.revision_at(time.as_microsecond() + offset) {
        Err(JournalError::BeforeStart(_)) => Ok(0),
        Err(JournalError::Gap(gap)) => Ok(gap.after),
        revision => revision,
    }
}

fn parse_query(parameters: &Parameters) -> Result<Query, ApiError> {
    const KNOWN: [&str; 9] =
        ["namespace", "since", "until", "before", "limit", "unfold", "alone", "timeout", "pretty"];
    if let Some(unknown) = parameters.keys().find(|key| !KNOWN.contains(key)) {
        return Err(ApiError::bad_request(format!("unknown parameter {unknown:?}")));
    }
    let number = |key: &str, max: u64| match parameters.number(key)?.map(u64::try_from) {
        None => Ok(None),
        Some(Ok(number)) if (1..=max).contains(&number) => Ok(Some(number)),
        Some(_) => Err(ApiError::bad_request(format!("{key} must be between 1 and {max}"))),
    };
    Ok(Query {
        since: parameters.text("since").map(parse_time).transpose()?,
        until: parameters.text("until").map(parse_time).transpose()?,
        before: number("before", u64::MAX)?,
        limit: number("limit", MAX_LIMIT as u64)?.map(|limit| limit as usize),
        unfold: parameters.flag("unfold") == Some(true),
        alone: parameters.flag("alone") == Some(true),
    })
}

/// Reads an authorized object before and after the write with a revision.
///
/// # Errors
///
/// 404 if the history has no such write.
pub async fn versions(
    api: &Core,
    access: &Access,
    kind: &Kind,
    key: Key,
    revision: &str,
) -> Result<Versions, ApiError> {
    let invalid = |_| ApiError::bad_request(format!("invalid revision {revision:?}"));
    let revision: u64 = revision.parse().map_err(invalid)?;
    let missing = format!(
        "revision {revision} is not a change of {} {:?} in the history of member {}",
        key.resource,
        key.name,
        access.member()
    );
    let read = access.read(move |journal, access| {
        let first = revision.max(access.first_revision(namespace_of(&key)));
        let change =
            journal.changes(&Selector::Scope(Scope::object(&key)), first..=revision).next();
        change.map(|change| journal.versions(&change?)).transpose()
    });
    let found = read.await?.ok_or_else(|| ApiError::new(Reason::NotFound, missing))?;
    let before = served(api, kind, found.before).await?;
    let after = served(api, kind, found.after).await?;
    Ok(Versions { before, after })
}

async fn served(
    api: &Core,
    kind: &Kind,
    object: Option<Arc<Object>>,
) -> Result<Option<Value>, ApiError> {
    let Some(object) = object else { return Ok(None) };
    let object = mark_redacted(to_served_one(&api.webhooks, kind, object).await?)?;
    value_of(kind, &object).map(Some)
}

/// The last version of the most recently deleted object that a request names. The caller has authorized the request for
/// the present.
///
/// # Errors
///
/// 403 without the verb `history` on the resource, 404 if the history has no such deletion.
pub async fn last_deleted(api: &Core, cx: &Cx) -> Result<Value, ApiError> {
    let info = &cx.info;
    let kind = cx.kind.as_ref().ok_or_else(ApiError::no_route)?;
    let access = Access::new(api, &cx.identity).await?;
    access.authorize_verb(info)?;
    let key = key_of(kind, &info.namespace, &info.name);
    let read = access.read(move |journal, access| {
        let first = access.first_revision(namespace_of(&key));
        let changes = journal.changes(&Selector::Scope(Scope::object(&key)), first..);
        for change in changes.take(MAX_SKIPPED_CHANGES) {
            let change = change?;
            if change.operation == Operation::Delete {
                return decode(journal.versions(&change)?.before.as_deref()).map(Some);
            }
        }
        Ok(None)
    });
    read.await?.ok_or_else(|| ApiError::not_found(&kind.group, &kind.plural, &info.name))
}
