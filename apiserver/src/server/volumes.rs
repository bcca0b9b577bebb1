//! Authorizes the operations of [`rkube_wire::volumes`].
//!
//! They have no permission of their own. Each requires those with which the user could get the same effect: a user who may
//! create pods in a namespace can read and replace the files of its claims.

use crate::authz::Attributes;
use crate::core::{Core, VolumeSession};
use crate::http::body::{Body, RequestBody};
use crate::http::query::Query;
use crate::identity::Identity;
use http::{Response, StatusCode, header};
use rkube_api::ApiError;
use rkube_api::uri::escape;
use rkube_wire::volumes::{Action, PROTOCOL, Request, SECRET, Source};

const CLAIMS: &str = "persistentvolumeclaims";

pub async fn accept(
    api: &Core,
    identity: &Identity,
    query: &Query,
    mut http: http::Request<RequestBody>,
) -> Result<Response<Body>, ApiError> {
    let request: Request = serde_json::from_str(query.get("request").unwrap_or_default())
        .map_err(|error| ApiError::bad_request(format!("invalid parameter request: {error}")))?;
    for permission in permissions(&request)? {
        api.authorizer.authorize(identity, &permission).await?;
    }
    let requests_protocol = http.headers().get(header::UPGRADE).is_some_and(|to| to == PROTOCOL);
    let connection = match http.extensions_mut().remove() {
        Some(connection) if requests_protocol => connection,
        _ => return Err(ApiError::bad_request(format!("an upgrade to {PROTOCOL} is required"))),
    };
    let session = VolumeSession {
        request,
        user: identity.user.clone(),
        is_administrator: api.authorizer.is_administrator(identity),
        connection,
    };
    let sessions = api.volume_sessions.get().ok_or_else(ApiError::no_route)?;
    sessions.send(session).await.map_err(|_| ApiError::internal("the server is stopping"))?;
    Response::builder()
        .status(StatusCode::SWITCHING_PROTOCOLS)
        .header(header::CONNECTION, "Upgrade")
        .header(header::UPGRADE, PROTOCOL)
        .body(Body::Empty)
        .map_err(ApiError::internal)
}

fn permissions(
    Request { namespace, claim, action }: &Request,
) -> Result<Vec<Attributes<'_>>, ApiError> {
    let source = match action {
        Action::Replace(Source::Backup { claim, .. }) => claim,
        _ => claim,
    };
    // The names become parts of API paths and of a repository's location.
    let needs_names = !matches!(
        action,
        Action::List
            | Action::ListUnclaimed
            | Action::ListDeleted
            | Action::Purge(_)
            | Action::CheckLocation
    );
    for name in [namespace, claim, source] {
        if escape(name) != *name || name.starts_with('.') || name.is_empty() && needs_names {
            return Err(ApiError::bad_request(format!("invalid name {name:?}")));
        }
    }
    let may = |verb, resource, name| Attributes {
        is_resource: true,
        verb,
        resource,
        namespace,
        name,
        ..Attributes::default()
    };
    let read = may("get", CLAIMS, source.as_str());
    let write = may("patch", CLAIMS, claim);
    let mount = may("create", "pods", "");
    let stop = may("delete", "pods", "");
    Ok(match action {
        Action::List => vec![may("list", CLAIMS, ""), may("list", "pods", "")],
        Action::Backups | Action::ListPrevious | Action::ListUnclaimed | Action::ListDeleted => {
            vec![may("list", CLAIMS, "")]
        }
        Action::Purge(_) => vec![may("list", CLAIMS, ""), may("delete", CLAIMS, "")],
        Action::Backup | Action::AcceptLoss => vec![write, stop],
        // Its errors name files.
        Action::Verify(_) => vec![read, write, mount],
        Action::CheckLocation => {
            vec![Attributes { namespace: SECRET.0, ..may("get", "secrets", SECRET.1) }]
        }
        Action::Replace(Source::BackupSet { with, .. } | Source::PreviousSet { with, .. }) => {
            let others = with.iter().map(|other| may("patch", CLAIMS, other));
            [read, write, mount, stop].into_iter().chain(others).collect()
        }
        Action::Replace(Source::Deleted { with, .. }) => {
            let others = with.keys().map(|other| may("patch", CLAIMS, other));
            [read, write, mount, stop].into_iter().chain(others).collect()
        }
        Action::Export
        | Action::Replace(_)
        | Action::SetClass { .. }
        | Action::ExportDiverged(_)
        | Action::DiscardDiverged
        | Action::PlanPromotion
        | Action::Promote(_) => vec![read, write, mount, stop],
        Action::Move(_) => {
            vec![Attributes { namespace: "", ..may("patch", "persistentvolumes", "") }, stop]
        }
    })
}
