//! The list handler: reads a consistent state, page by page, and streams the objects' stored bytes.

use super::options::{self, ListOptions};
use super::table;
use crate::context::Cx;
use crate::core::Core;
use crate::crd::versions;
use crate::http::body::{Body, BoxError};
use crate::http::negotiate::{self, Encoding, Shape};
use crate::http::{codec, gzip, response};
use crate::object::{json_of, message_with, partial_of};
use base64::engine::general_purpose::{GeneralPurpose, GeneralPurposeConfig, URL_SAFE_NO_PAD};
use base64::{Engine, alphabet};
use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, header};
use rkube_api::registry::Kind;
use rkube_api::schema::{Transcoder, decode, protobuf};
use rkube_api::{ApiError, GroupVersionKind, Reason, json_text};
use rkube_store::{Key, Object, Scope, View};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::sync::Arc;

/// A body smaller than this is sent as one chunk with a `Content-Length`.
const MAX_BUFFERED_BYTES: usize = 256 * 1024;
/// The chunk size of larger bodies.
const CHUNK_BYTES: usize = 128 * 1024;

/// The contents of a continue token. It is opaque to clients; the version is for the server's use.
#[derive(Serialize, Deserialize)]
pub(super) struct ContinueToken {
    v: String,
    /// The revision of the first page, or -1 to continue at the current revision.
    rv: i64,
    /// The last key returned, as `namespace/name`.
    start: String,
    /// When the first page was returned, in Unix seconds.
    #[serde(default)]
    since: i64,
    /// How many objects remain. Counting them for every page would make a paginated list quadratic.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    remaining: Option<usize>,
}

const CONTINUE_VERSION: &str = "meta.k8s.io/v1";
/// Decodes as Go does, ignoring trailing bits.
const LENIENT_BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::URL_SAFE,
    GeneralPurposeConfig::new()
        .with_encode_padding(false)
        .with_decode_padding_mode(base64::engine::DecodePaddingMode::RequireNone)
        .with_decode_allow_trailing_bits(true),
);
/// The maximum seconds between the first and the last page of a list. In upstream the revision is compacted by then,
/// and clients rely on getting a 410.
const MAX_SECONDS: i64 = 300;

impl ContinueToken {
    pub(super) fn encode(
        revision: i64,
        last: &Key,
        since: i64,
        remaining: Option<usize>,
    ) -> String {
        let token = ContinueToken {
            v: CONTINUE_VERSION.into(),
            rv: revision,
            start: format!("{}/{}", last.namespace, last.name),
            since,
            remaining,
        };
        URL_SAFE_NO_PAD.encode(json!(token).to_string())
    }

    fn decode(text: &str, scope: &Scope) -> Result<(ContinueToken, Key), ApiError> {
        let bad = |why: &str| ApiError::bad_request(format!("invalid continue token: {why}"));
        let invalid = |why: String| bad(&format!("continue key is not valid: {why}"));
        let bytes = LENIENT_BASE64
            .decode(text.trim_end_matches('='))
            .map_err(|e| invalid(format!("illegal base64 data: {e}")))?;
        let token: ContinueToken = serde_json::from_slice(&bytes)
            .map_err(|e| invalid(decode::syntax_error(&bytes, &e)))?;
        if token.v != CONTINUE_VERSION {
            let why = "server does not recognize this encoded version";
            return Err(invalid(format!("{why} {}", token.v)));
        }
        if token.rv == 0 {
            let why = "incorrect encoded start resourceVersion (version meta.k8s.io/v1)";
            return Err(invalid(why.into()));
        }
        if token.start.is_empty() {
            return Err(invalid("encoded start key empty (version meta.k8s.io/v1)".into()));
        }
        let Some((namespace, name)) = token.start.split_once('/') else {
            return Err(invalid(token.start));
        };
        let elsewhere = scope.namespace.as_deref().is_some_and(|n| n != namespace);
        if elsewhere || name.contains('/') {
            return Err(invalid(token.start));
        }
        let key = Key::new(&scope.resource, namespace, name);
        Ok((token, key))
    }
}

/// Parses a continue token into its revision and key. Exposed for fuzzing.
///
/// # Errors
///
/// 400 for an invalid token.
pub fn read_continue(text: &str, scope: &Scope) -> Result<(i64, Key), ApiError> {
    ContinueToken::decode(text, scope).map(|(token, key)| (token.rv, key))
}

/// One page of a paginated list.
pub(super) struct Page {
    pub objects: Vec<Arc<Object>>,
    pub revision: u64,
    pub continue_token: Option<String>,
    pub remaining: Option<usize>,
}

impl Page {
    /// Builds the `metadata` of the list.
    fn metadata(&self) -> Value {
        let mut metadata = json!({"resourceVersion": self.revision.to_string()});
        if let Some(token) = &self.continue_token {
            metadata["continue"] = token.clone().into();
        }
        if let Some(remaining) = self.remaining {
            metadata["remainingItemCount"] = remaining.into();
        }
        metadata
    }
}

/// Handles a list.
pub async fn list(api: &Arc<Core>, cx: &Cx, kind: &Arc<Kind>) -> Result<Response<Body>, ApiError> {
    let options = ListOptions::parse(kind, cx, false)?;
    check_shape(cx, kind)?;
    if options.stale {
        options::warn_stale(api, cx);
    }
    let scope = options.selection.scope(kind, &cx.info.namespace, None);
    let page = if kind.computed {
        let computed = super::computed::objects(api, cx, kind).await?.into_iter();
        let selection = &options.selection;
        Page {
            objects: computed.filter(|o| selection.matches(kind, o)).collect(),
            revision: api.storage.view().revision(),
            continue_token: None,
            remaining: None,
        }
    } else {
        page(api, cx, kind, &options, &scope).await?
    };
    respond_page(api, cx, kind, page)
}

/// Rejects a request for the metadata of a single object.
pub(super) fn check_shape(cx: &Cx, kind: &Kind) -> Result<(), ApiError> {
    if cx.accepted.shape == Shape::Metadata {
        let list_kind = format!("{}List", kind.kind);
        return Err(negotiate::shape_mismatch("PartialObjectMetadata", &list_kind, true));
    }
    Ok(())
}

/// Responds with a page in the negotiated format.
pub(super) fn respond_page(
    api: &Core,
    cx: &Cx,
    kind: &Arc<Kind>,
    page: Page,
) -> Result<Response<Body>, ApiError> {
    match cx.accepted.shape {
        Shape::Table => respond_table(cx, kind, page),
        shape => match cx.accepted.encoding {
            Encoding::Json => Ok(respond_json(cx, kind, page, shape)),
            Encoding::Yaml => respond_yaml(cx, kind, &page, shape),
            Encoding::Protobuf => respond_protobuf(api, cx, kind, &page, shape),
        },
    }
}

async fn page(
    api: &Core,
    cx: &Cx,
    kind: &Kind,
    options: &ListOptions,
    scope: &Scope,
) -> Result<Page, ApiError> {
    let now = cx.now.as_second();
    let Some(token) = &options.continue_token else {
        let view = options.view(api, scope).await?;
        return read_page(api, &view, kind, options, scope, (None, None), now).await;
    };
    let (token, after) = ContinueToken::decode(token, scope)?;
    let Ok(revision) = u64::try_from(token.rv) else {
        let view = options.latest(api, None).await?;
        return read_page(api, &view, kind, options, scope, (Some(&after), None), now).await;
    };
    if now.saturating_sub(token.since) > MAX_SECONDS {
        return Err(continue_expired(&after, now));
    }
    // Another member may have served the first page.
    let view = options::exact(api, revision, scope).await.map_err(|error| match error.reason {
        Reason::Expired => continue_expired(&after, now),
        _ => error,
    })?;
    read_page(api, &view, kind, options, scope, (Some(&after), token.remaining), token.since).await
}

/// 410 with a token that continues the list at the current revision.
fn continue_expired(after: &Key, now: i64) -> ApiError {
    let mut error = ApiError::expired(
        "The provided continue parameter is too old to display a consistent list result. You can start a new list without the continue parameter, or use the continue token in this response to retrieve the remainder of the results. Continuing with the provided token results in an inconsistent list - objects that were created, modified, or deleted between the time the first chunk was returned and now may show up in the list.",
    );
    error.continue_token = Some(ContinueToken::encode(-1, after, now, None));
    error
}

/// Reads the page of `view` that follows `after`. `remaining` is the number of objects from there on, if known.
async fn read_page(
    api: &Core,
    view: &View,
    kind: &Kind,
    options: &ListOptions,
    scope: &Scope,
    (after, remaining): (Option<&Key>, Option<usize>),
    since: i64,
) -> Result<Page, ApiError> {
    let selection = &options.selection;
    let is_selected =
        |object: &Arc<Object>| selection.is_everything() || selection.matches(kind, object);
    // As in upstream, `resourceVersion=0` ignores the limit.
    let whole = options.limit == 0 || options.revision == Some(0);
    let limit = if whole { usize::MAX } else { options.limit };
    // Read one extra object to find out whether there is another page.
    let one_more = limit.saturating_add(1);
    let mut objects: Vec<Arc<Object>> = match selection.index_term(kind) {
        _ if kind.custom.is_some() && !selection.is_everything() => {
            // Selectors apply to the converted object, which may differ from the stored one.
            let in_scope = view.range(scope, after).collect();
            let in_scope = versions::to_served(&api.webhooks, kind, in_scope).await?.into_iter();
            in_scope.filter(is_selected).take(one_more).collect()
        }
        Some(term) => view
            .indexed_after(&scope.resource, &term, after)
            .filter(|o| scope.contains(&o.key))
            .filter(is_selected)
            .take(one_more)
            .collect(),
        None => view.range(scope, after).filter(is_selected).take(one_more).collect(),
    };
    let mut page = Page {
        objects: Vec::new(),
        revision: view.revision(),
        continue_token: None,
        remaining: None,
    };
    if objects.len() > limit {
        objects.truncate(limit);
        if let Some(last) = objects.last() {
            let revision = view.revision() as i64;
            let count = || match after {
                None => view.count(scope),
                Some(_) => view.range(scope, after).count(),
            };
            let before = selection.is_everything().then(|| remaining.unwrap_or_else(count));
            page.remaining = before.map(|before| before.saturating_sub(limit));
            page.continue_token =
                Some(ContinueToken::encode(revision, &last.key, since, page.remaining));
        }
    }
    page.objects = versions::to_served(&api.webhooks, kind, objects).await?;
    Ok(page)
}

/// The list's kind and apiVersion.
fn list_kind(cx: &Cx, kind: &Kind, shape: Shape) -> (String, String) {
    match shape {
        Shape::MetadataList => (
            "PartialObjectMetadataList".into(),
            format!("meta.k8s.io/{}", cx.accepted.meta_version),
        ),
        _ => (kind.list_kind(), kind.api_version()),
    }
}

fn item(cx: &Cx, kind: &Kind, shape: Shape, object: &Object) -> Result<Bytes, ApiError> {
    match shape {
        Shape::MetadataList => partial_of(kind, object, cx.accepted.meta_version),
        _ => json_of(kind, object),
    }
}

fn respond_json(cx: &Cx, kind: &Arc<Kind>, page: Page, shape: Shape) -> Response<Body> {
    let (list_kind, api_version) = list_kind(cx, kind, shape);
    let head = format!(
        "{{\"kind\":\"{list_kind}\",\"apiVersion\":\"{api_version}\",\"metadata\":{},\"items\":[",
        page.metadata()
    );
    let meta_version = cx.accepted.meta_version;
    let kind = Arc::clone(kind);
    let size = head.len() + page.objects.iter().map(|o| o.json_len() + 1).sum::<usize>();
    let write = move |object: &Object, piece: &mut Vec<u8>| {
        match shape {
            Shape::MetadataList => piece.extend(&*partial_of(&kind, object, meta_version)?),
            _ if kind.stored_as.is_some() => piece.extend(&*json_of(&kind, object)?),
            _ => object.write_json(piece),
        }
        Ok(())
    };
    let pieces = JsonChunks {
        head: Some(head),
        objects: page.objects.into_iter(),
        write,
        first: true,
        done: false,
    };
    respond_chunks(cx, pieces, size, Encoding::Json)
}

/// An iterator over the chunks of a JSON list.
struct JsonChunks<F> {
    head: Option<String>,
    objects: std::vec::IntoIter<Arc<Object>>,
    write: F,
    first: bool,
    done: bool,
}

impl<F: Fn(&Object, &mut Vec<u8>) -> Result<(), ApiError>> Iterator for JsonChunks<F> {
    type Item = Result<Bytes, BoxError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.done {
            return None;
        }
        let mut piece = Vec::with_capacity(CHUNK_BYTES + 4096);
        if let Some(head) = self.head.take() {
            piece.extend_from_slice(head.as_bytes());
        }
        while piece.len() < CHUNK_BYTES {
            let Some(object) = self.objects.next() else {
                piece.extend_from_slice(b"]}\n");
                self.done = true;
                break;
            };
            if !std::mem::take(&mut self.first) {
                piece.push(b',');
            }
            if let Err(error) = (self.write)(&object, &mut piece) {
                self.done = true;
                return Some(Err(error.into()));
            }
        }
        Some(Ok(piece.into()))
    }
}

/// Sends a body in one chunk if it is small, and compressed if it is large and the client accepts gzip.
fn respond_chunks(
    cx: &Cx,
    pieces: impl Iterator<Item = Result<Bytes, BoxError>> + Send + 'static,
    size: usize,
    encoding: Encoding,
) -> Response<Body> {
    let zip = size > gzip::THRESHOLD_BYTES && gzip::is_accepted(cx.header(header::ACCEPT_ENCODING));
    let body = if zip {
        Body::stream(futures::stream::iter(gzip::Gzipped::new(pieces)))
    } else if size < MAX_BUFFERED_BYTES {
        match pieces.collect::<Result<Vec<Bytes>, BoxError>>() {
            Ok(mut list) if list.len() == 1 => Body::from(list.remove(0)),
            Ok(list) => Body::from(Bytes::from(list.concat())),
            Err(error) => {
                return response::error(&ApiError::internal(error), cx.accepted);
            }
        }
    } else {
        Body::stream(futures::stream::iter(pieces))
    };
    let mut response = Response::new(body);
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(encoding.media_type()));
    if zip {
        headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        headers.insert(header::VARY, HeaderValue::from_static("Accept-Encoding"));
    }
    response
}

fn respond_yaml(
    cx: &Cx,
    kind: &Kind,
    page: &Page,
    shape: Shape,
) -> Result<Response<Body>, ApiError> {
    let (list_kind, api_version) = list_kind(cx, kind, shape);
    let mut items = Vec::with_capacity(page.objects.len());
    for object in &page.objects {
        let bytes = item(cx, kind, shape, object)?;
        items.push(serde_json::from_slice::<Value>(&bytes).map_err(ApiError::internal)?);
    }
    let list = json!({
        "kind": list_kind, "apiVersion": api_version, "metadata": page.metadata(), "items": items,
    });
    Ok(response::encoded(StatusCode::OK, &list, Encoding::Yaml))
}

fn respond_protobuf(
    api: &Core,
    cx: &Cx,
    kind: &Kind,
    page: &Page,
    shape: Shape,
) -> Result<Response<Body>, ApiError> {
    let (list_kind, api_version) = list_kind(cx, kind, shape);
    let mut items = Vec::with_capacity(page.objects.len());
    let mut transcoder = Transcoder::new(kind.schema());
    for object in &page.objects {
        items.push(match shape {
            Shape::MetadataList => {
                codec::partial_message(api.schema, &super::value_of(kind, object)?)?
            }
            _ => message_with(&mut transcoder, kind, object)?,
        });
    }
    let size = items.iter().map(Bytes::len).sum();
    let gvk = GroupVersionKind::new(&api_version, &list_kind);
    let pieces = protobuf::encode_list(api.schema, &gvk, &page.metadata(), items)?;
    Ok(respond_chunks(cx, pieces.map(Ok), size, Encoding::Protobuf))
}

fn respond_table(cx: &Cx, kind: &Kind, page: Page) -> Result<Response<Body>, ApiError> {
    let include = table::include_object(cx)?;
    if include == table::IncludeObject::Metadata && cx.accepted.encoding != Encoding::Yaml {
        let body = table::json_with_metadata(cx, kind, page.metadata(), &page.objects)?;
        let size = body.len();
        return Ok(respond_chunks(cx, std::iter::once(Ok(body.into())), size, Encoding::Json));
    }
    let mut rows = Vec::with_capacity(page.objects.len());
    for object in &page.objects {
        let value = super::value_of(kind, object)?;
        rows.push(table::row(cx, kind, &value, include));
    }
    let table = table::table(cx, page.metadata(), table::columns(kind), rows);
    let body = match cx.accepted.encoding {
        Encoding::Yaml => return Ok(response::encoded(StatusCode::OK, &table, Encoding::Yaml)),
        _ => Bytes::from(json_text::to_string(&table)),
    };
    let size = body.len();
    let pieces = std::iter::once(Ok(body));
    Ok(respond_chunks(cx, pieces, size, Encoding::Json))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn continue_token_round_trips_only_within_its_scope() {
        let key = Key::new("pods", "a", "x.y");
        let token = ContinueToken::encode(7, &key, 9, None);
        let all = Scope::all("pods");
        assert_eq!(read_continue(&token, &all).unwrap(), (7, key));
        assert_eq!(ContinueToken::decode(&token, &all).unwrap().0.since, 9);
        assert!(ContinueToken::decode(&token, &Scope::namespace("pods", "b")).is_err());
    }

    #[test]
    fn invalid_continue_token_gets_upstream_message() {
        let token = |json: &str| URL_SAFE_NO_PAD.encode(json);
        for (text, why) in [
            ("zzz".to_owned(), "invalid character"),
            (token("{}"), "missing field"),
            (
                token(r#"{"v":"v9","rv":1,"start":"a/b"}"#),
                "does not recognize this encoded version v9",
            ),
            (token(r#"{"v":"meta.k8s.io/v1","rv":0,"start":"a/b"}"#), "incorrect encoded start"),
            (token(r#"{"v":"meta.k8s.io/v1","rv":1,"start":""}"#), "encoded start key empty"),
            (token(r#"{"v":"meta.k8s.io/v1","rv":1,"start":"a/b/../c"}"#), "a/b/../c"),
        ] {
            let error = read_continue(&text, &Scope::all("pods")).unwrap_err();
            assert!(
                error.message.starts_with("invalid continue token: continue key is not valid: ")
            );
            assert!(error.message.contains(why), "{} lacks {why}", error.message);
            assert_eq!(error.reason, Reason::BadRequest);
        }
    }
}
