//! Content negotiation: the `Accept` and `Content-Type` headers.

use rkube_api::{ApiError, Reason};

/// A wire encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    /// `application/json`
    Json,
    /// `application/yaml`
    Yaml,
    /// `application/vnd.kubernetes.protobuf`
    Protobuf,
}

impl Encoding {
    pub fn media_type(self) -> &'static str {
        match self {
            Encoding::Json => "application/json",
            Encoding::Yaml => "application/yaml",
            Encoding::Protobuf => "application/vnd.kubernetes.protobuf",
        }
    }

    /// Parses a media type. Returns `None` if it is not supported.
    pub fn of(media_type: &str) -> Option<Self> {
        match media_type {
            "application/json" | "application/*" | "*/*" | "" => Some(Encoding::Json),
            "application/yaml" | "application/x-yaml" | "text/yaml" => Some(Encoding::Yaml),
            "application/vnd.kubernetes.protobuf" => Some(Encoding::Protobuf),
            _ => None,
        }
    }
}

/// What an object is transformed into before it is encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// The object itself.
    Object,
    /// `meta.k8s.io/v1` Table.
    Table,
    /// `meta.k8s.io/v1` PartialObjectMetadata.
    Metadata,
    /// `meta.k8s.io/v1` PartialObjectMetadataList.
    MetadataList,
}

/// A negotiated response format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Accepted {
    pub encoding: Encoding,
    pub shape: Shape,
    /// The requested version of `meta.k8s.io`: `v1` or `v1beta1`.
    pub meta_version: &'static str,
}

/// The object itself, as JSON.
pub const PLAIN: Accepted =
    Accepted { encoding: Encoding::Json, shape: Shape::Object, meta_version: "v1" };

/// One clause of an `Accept` header.
pub struct Clause<'a> {
    /// `application/json`
    pub media_type: &'a str,
    params: Vec<(&'a str, &'a str)>,
    quality: f32,
}

impl<'a> Clause<'a> {
    /// Returns the value of a parameter, or an empty string if it is absent.
    pub fn param(&self, name: &str) -> &'a str {
        self.params.iter().find(|(k, _)| *k == name).map_or("", |(_, v)| v)
    }
}

/// Parses the clauses of an `Accept` header, most preferred first.
pub fn clauses(accept: &str) -> Vec<Clause<'_>> {
    let mut list: Vec<Clause<'_>> =
        accept.split(',').map(str::trim).filter(|c| !c.is_empty()).map(parse_clause).collect();
    list.sort_by(|a, b| b.quality.total_cmp(&a.quality));
    list
}

fn parse_clause(text: &str) -> Clause<'_> {
    let mut parts = text.split(';').map(str::trim);
    let media_type = parts.next().unwrap_or("");
    let params: Vec<(&str, &str)> = parts
        .map(|p| p.split_once('=').unwrap_or((p, "")))
        .map(|(k, v)| (k.trim(), v.trim()))
        .collect();
    let quality =
        params.iter().find(|(k, _)| *k == "q").and_then(|(_, v)| v.parse().ok()).unwrap_or(1.0);
    Clause { media_type, params, quality }
}

/// Negotiates the representation of an object or list from the `Accept` header.
///
/// # Errors
/// 406 if none of the requested representations is supported.
pub fn accepted(accept: Option<&str>) -> Result<Accepted, ApiError> {
    let Some(accept) = accept.filter(|a| !a.trim().is_empty()) else { return Ok(PLAIN) };
    clauses(accept).iter().find_map(served).ok_or_else(not_acceptable)
}

/// Like [`accepted`], for custom objects, which have no protobuf encoding.
pub fn accepted_of_custom(accept: Option<&str>) -> Result<Accepted, ApiError> {
    let Some(accept) = accept.filter(|a| !a.trim().is_empty()) else { return Ok(PLAIN) };
    let fits = |a: &Accepted| !(a.encoding == Encoding::Protobuf && a.shape == Shape::Object);
    clauses(accept).iter().filter_map(served).find(fits).ok_or_else(|| {
        ApiError::new(
            Reason::NotAcceptable,
            "only the following media types are accepted: application/json, application/yaml",
        )
    })
}

fn served(clause: &Clause<'_>) -> Option<Accepted> {
    let encoding = Encoding::of(clause.media_type)?;
    let shape = match clause.param("as") {
        "" => Shape::Object,
        "Table" if encoding != Encoding::Protobuf => Shape::Table,
        "PartialObjectMetadata" => Shape::Metadata,
        "PartialObjectMetadataList" => Shape::MetadataList,
        _ => return None,
    };
    let meta_version = match clause.param("v") {
        _ if shape == Shape::Object => "v1",
        "v1beta1" => "v1beta1",
        "v1" => "v1",
        _ => return None,
    };
    if shape != Shape::Object && clause.param("g") != "meta.k8s.io" {
        return None;
    }
    Some(Accepted { encoding, shape, meta_version })
}

/// 406 with upstream's message.
pub fn not_acceptable() -> ApiError {
    none_of("application/json, application/yaml, application/vnd.kubernetes.protobuf")
}

fn none_of(served: &str) -> ApiError {
    ApiError::new(
        Reason::NotAcceptable,
        format!("only the following media types are accepted: {served}"),
    )
}

/// The format of a watch's events.
///
/// # Errors
///
/// 406 if no accepted format can be streamed.
pub fn accepted_stream(accept: &str) -> Result<Accepted, ApiError> {
    let streams = |accepted: &Accepted| accepted.encoding != Encoding::Yaml;
    match clauses(accept).iter().filter_map(served).find(streams) {
        Some(accepted) => Ok(accepted),
        None if accept.trim().is_empty() => Ok(PLAIN),
        None => Err(none_of(
            "application/json;stream=watch, application/vnd.kubernetes.protobuf;stream=watch",
        )),
    }
}

/// The best format for a response that cannot be transformed into a table or metadata.
///
/// # Errors
///
/// 406 if only such transformations are accepted.
pub fn accepted_whole(accept: &str) -> Result<Accepted, ApiError> {
    let whole = |accepted: &Accepted| accepted.shape == Shape::Object;
    match clauses(accept).iter().filter_map(served).find(whole) {
        Some(accepted) => Ok(accepted),
        None if accept.trim().is_empty() => Ok(PLAIN),
        None => Err(not_acceptable()),
    }
}

/// 406 for a list format requested of a single object, or the reverse.
pub fn shape_mismatch(requested: &str, kind: &str, is_list: bool) -> ApiError {
    let found = if is_list { "is a list" } else { "is not a list" };
    ApiError::new(
        Reason::NotAcceptable,
        format!("you requested {requested}, but the requested object {found} (*v1.{kind})"),
    )
}

/// The encoding of a request body.
///
/// # Errors
///
/// 415 for an unsupported media type.
pub fn content_encoding(content_type: Option<&str>) -> Result<Encoding, ApiError> {
    let media_type = media_type(content_type);
    match Encoding::of(media_type) {
        Some(encoding) if media_type != "application/*" => Ok(encoding),
        _ => Err(unsupported(
            "application/json, application/yaml, application/vnd.kubernetes.protobuf",
        )),
    }
}

/// Strips the parameters from a content type.
pub fn media_type(content_type: Option<&str>) -> &str {
    content_type.unwrap_or("").split(';').next().unwrap_or("").trim()
}

/// 415 with the list of supported media types.
pub fn unsupported(known: &str) -> ApiError {
    ApiError::new(
        Reason::UnsupportedMediaType,
        format!(
            "the body of the request was in an unknown format - accepted media types include: {known}"
        ),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accept_header_selects_encoding_and_shape() {
        let table = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json;as=Table;v=v1beta1;g=meta.k8s.io,application/json";
        assert_eq!(accepted(Some(table)).unwrap().shape, Shape::Table);
        assert_eq!(accepted(None).unwrap(), PLAIN);
        assert_eq!(accepted(Some("*/*")).unwrap(), PLAIN);
        let proto = accepted(Some("application/vnd.kubernetes.protobuf,application/json")).unwrap();
        assert_eq!(proto.encoding, Encoding::Protobuf);
        let partial =
            "application/vnd.kubernetes.protobuf;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1";
        assert_eq!(accepted(Some(partial)).unwrap().shape, Shape::MetadataList);
        for none in ["as=Table;v=v2;g=meta.k8s.io", "as=Table;v=v1", "as=Chair;v=v1;g=meta.k8s.io"]
        {
            assert!(accepted(Some(&format!("application/json;{none}"))).is_err(), "{none}");
        }
        let stream = accepted_stream("application/yaml,application/json;stream=watch");
        assert_eq!(stream.unwrap(), PLAIN);
        assert!(accepted_stream("application/yaml").is_err());
        assert_eq!(accepted(Some("text/html")).unwrap_err().reason, Reason::NotAcceptable);
        let quality = "application/yaml;q=0.5, application/json";
        assert_eq!(accepted(Some(quality)).unwrap().encoding, Encoding::Json);
    }

    #[test]
    fn content_type_selects_the_request_encoding() {
        assert_eq!(
            content_encoding(Some("application/json; charset=utf-8")).unwrap(),
            Encoding::Json
        );
        assert_eq!(content_encoding(None).unwrap(), Encoding::Json);
        assert!(content_encoding(Some("text/plain")).is_err());
    }
}
