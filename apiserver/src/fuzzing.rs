//! Fuzz entry points for the API server's parsers, with the properties that must hold for any input. The targets in
//! `fuzz/` call them, and a test here runs them on the seeds stored there. None of them may panic, hang, or use more
//! memory than a small multiple of its input.

use crate::authn::users::jwt::Jwt;
use crate::http::negotiate;
use crate::http::query::Query;
use crate::http::{gzip, request_info};
use crate::rest;
use crate::service_account::{TokenKey, claims::Claims};
use http::Method;
use rkube_api::jsonpath::Template;
use rkube_api::patch::{json, managed, merge, strategic};
use rkube_api::quantity::Quantity;
use rkube_api::schema::{self, FieldValidation, TypeId, protobuf};
use rkube_api::selector::{FieldSelector, LabelSelector};
use rkube_store::Scope;
use serde_json::{Value, json};
use std::sync::LazyLock;

fn pod() -> TypeId {
    schema::builtin().id("core.v1.Pod").expect("the table has pods")
}

/// Asserts that a decoded value is canonical: it decodes again unchanged and survives a protobuf round trip.
fn is_canonical(value: &Value) {
    let schema = schema::builtin();
    let again = schema::check(schema, pod(), value.clone(), FieldValidation::Strict);
    let again = again.expect("what was decoded can be decoded").value;
    assert_eq!(&again, value, "decoding is idempotent");
    protobuf_survives(value);
}

fn protobuf_survives(value: &Value) {
    let schema = schema::builtin();
    let Ok(message) = protobuf::encode_message(schema, pod(), value) else { return };
    let once = protobuf::decode_message(schema, pod(), &message).expect("our own message");
    let message =
        protobuf::encode_message(schema, pod(), &once).expect("a decoded message encodes again");
    let twice = protobuf::decode_message(schema, pod(), &message).expect("our own message");
    assert_eq!(once, twice, "a protobuf round trip is lossless");
}

/// Fuzzes the decoding of JSON bodies.
pub fn decode_json(bytes: &[u8]) {
    let schema = schema::builtin();
    let warned = schema::decode(schema, pod(), bytes, FieldValidation::Warn);
    let strict = schema::decode(schema, pod(), bytes, FieldValidation::Strict);
    if let Ok(decoded) = &warned {
        is_canonical(&decoded.value);
        assert_eq!(
            strict.is_ok(),
            decoded.warnings.is_empty(),
            "Strict rejects exactly the input that Warn warns about"
        );
    }
    let _ = schema::read_any(schema, bytes);
    let _ = managed::parse(bytes);
}

/// Fuzzes the decoding of YAML bodies.
pub fn decode_yaml(bytes: &[u8]) {
    let schema = schema::builtin();
    if let Ok(decoded) = schema::decode_yaml(schema, pod(), bytes, FieldValidation::Warn) {
        is_canonical(&decoded.value);
    }
    if let Ok(text) = std::str::from_utf8(bytes) {
        let _ = rkube_api::yaml::parse_documents(text);
    }
}

/// Fuzzes the decoding of protobuf bodies, with and without the envelope.
pub fn decode_protobuf(bytes: &[u8]) {
    let schema = schema::builtin();
    let _ = protobuf::decode(schema, pod(), bytes);
    if let Ok(value) = protobuf::decode_message(schema, pod(), bytes) {
        protobuf_survives(&value);
    }
}

fn object() -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": "p", "labels": {"a": "b"}, "finalizers": ["x/a", "x/b"]},
        "spec": {
            "containers": [
                {"name": "c", "image": "i:1", "ports": [{"containerPort": 80, "protocol": "TCP"}]},
                {"name": "d", "image": "i:2", "args": ["1", "2"]},
            ],
            "tolerations": [{"key": "k"}],
            "volumes": [{"name": "v", "emptyDir": {}}],
        },
    })
}

/// Patches of every type, applied to one pod. The result is decoded again.
pub fn patches(bytes: &[u8]) {
    let schema = schema::builtin();
    if let Ok(operations) = json::read(schema, bytes) {
        let _ = json::apply(object(), &operations);
    }
    let Ok((patch, _)) = schema::read_any(schema, bytes) else { return };
    if let Ok(patched) = strategic::apply(schema, pod(), object(), &patch) {
        let _ = schema::check(schema, pod(), patched, FieldValidation::Ignore);
    }
    let mut once = object();
    merge(&mut once, &patch);
    let mut twice = once.clone();
    merge(&mut twice, &patch);
    assert_eq!(once, twice, "merging is idempotent");
}

/// Server-side apply configurations: applying twice changes nothing.
pub fn apply(bytes: &[u8]) {
    use rkube_api::patch::{Writer, apply};
    let schema = schema::builtin();
    let Some(text) = std::str::from_utf8(bytes).ok() else { return };
    let Ok((config, _)) = rkube_api::yaml::parse_last(text) else { return };
    if apply::check_types(schema, pod(), "Pod", &config).is_err() {
        return;
    }
    let writer = Writer {
        manager: "fuzz",
        api_version: "v1",
        subresource: "",
        ignored: &[],
        now: jiff::Timestamp::UNIX_EPOCH,
    };
    let apply = |live: &Value| {
        let merged = apply::apply(schema, pod(), Some(live), &config, &writer, true)?;
        schema::check(schema, pod(), merged, FieldValidation::Ignore).map(|new| new.value)
    };
    let Ok(once) = apply(&object()) else { return };
    let twice = apply(&once).expect("an applied configuration applies again");
    assert_eq!(once, twice, "applying is idempotent");
}

/// Label and field selectors: a printed selector parses to itself.
pub fn selectors(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    if let Ok(selector) = LabelSelector::parse(text) {
        let printed = selector.to_string();
        let again = LabelSelector::parse(&printed).expect("a printed selector parses");
        assert_eq!(printed, again.to_string(), "a selector round-trips");
    }
    let _ = FieldSelector::parse(text);
}

/// Quantities: a printed quantity parses to itself.
pub fn quantity(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    if let Ok(quantity) = text.parse::<Quantity>() {
        let printed = quantity.to_string();
        let again: Quantity = printed.parse().expect("a printed quantity parses");
        assert_eq!(printed, again.to_string(), "a quantity round-trips");
    }
}

/// CEL expressions: every program that compiles terminates within its budget.
pub fn cel(bytes: &[u8]) {
    use rkube_cel::{Activation, Budget, Env, Program, Type};
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    let env = Env::default().with("object", Type::Dyn);
    if let Ok(program) = Program::compile(&env, text) {
        let object = json!({"metadata": {"name": "a"}, "spec": {"list": [1, 2], "text": "b"}});
        let activation = Activation::default().with("object", (&object).into());
        let _ = program.evaluate(&activation, &mut Budget::new(10_000));
        let _ = program.estimate(&env);
    }
}

/// Fuzzes JSONPath templates against one object.
pub fn jsonpath(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    if let Ok(template) = Template::parse(text) {
        let _ = template.render(&object());
    }
}

/// Request lines (`METHOD path?query`): no accepted segment can address another key in the store.
pub fn url(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    let (method, target) = text.split_once(' ').unwrap_or(("GET", text));
    let Ok(method) = Method::from_bytes(method.as_bytes()) else { return };
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let query = Query::parse(query);
    let _ = (query.flag("watch"), query.number("limit"));
    let Ok(info) = request_info::parse(&method, path, &query) else { return };
    for part in [&info.group, &info.version, &info.namespace, &info.resource, &info.subresource] {
        assert!(!part.contains(['/', '\\', '\0']) && part != "..", "{part:?} is one segment");
    }
    if info.named {
        assert!(!info.name.contains(['/', '\\', '\0']), "{:?} is one segment", info.name);
        assert!(!matches!(info.name.as_str(), "" | "." | ".."), "{:?} is a name", info.name);
    }
}

/// Continue tokens: no token can escape the scope of its list.
pub fn continue_token(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    if let Ok((_, key)) = rest::read_continue(text, &Scope::namespace("pods", "ns")) {
        assert_eq!((&*key.resource, &*key.namespace), ("pods", "ns"));
        assert!(!key.name.contains('/'), "{:?} is one segment", key.name);
    }
}

/// Fuzzes the parsing of `Accept` and `Content-Type` headers.
pub fn accept(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    let _ = negotiate::accepted(Some(text));
    let _ = negotiate::accepted_stream(text);
    let _ = negotiate::content_encoding(Some(text));
    let _ = gzip::is_accepted(text);
}

/// Fuzzes OIDC and service account tokens. Only content signed by a known key may be accepted.
pub fn jwt(bytes: &[u8]) {
    static SAMPLES: LazyLock<Value> = LazyLock::new(|| {
        serde_json::from_str(include_str!("authn/users/signed.json")).expect("valid JSON")
    });
    static KEY: LazyLock<TokenKey> = LazyLock::new(|| {
        let pem = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
            .expect("a key")
            .serialize_pem();
        TokenKey::new(&pem, "cluster.local").expect("a key on P-256")
    });
    let Ok(token) = std::str::from_utf8(bytes) else { return };
    assert!(KEY.verify(token).is_none(), "this key has signed nothing");
    let Some(jwt) = Jwt::parse(token) else { return };
    let _ = Claims::parse(&jwt.claims);
    let _ = jwt.check(&["rkube".into()], 1e9);
    let [keys, tokens] = ["keys", "tokens"].map(|list| SAMPLES[list].as_array().expect("a list"));
    if jwt.algorithm().is_ok_and(|algorithm| jwt.is_signed(algorithm, keys)) {
        let content = |token: &str| token.rsplit_once('.').map(|(signed, _)| signed.to_owned());
        let mut signed = tokens.iter().filter_map(Value::as_str);
        assert!(signed.any(|known| content(known) == content(token)), "a forged token is accepted");
    }
}

#[test]
fn fuzz_targets_pass_on_seeds_and_their_mutations() {
    rkube_testing::seeds::check(&[
        ("json", decode_json),
        ("yaml", decode_yaml),
        ("protobuf", decode_protobuf),
        ("patches", patches),
        ("apply", apply),
        ("selectors", selectors),
        ("quantity", quantity),
        ("jsonpath", jsonpath),
        ("url", url),
        ("continue_token", continue_token),
        ("accept", accept),
        ("cel", cel),
        ("jwt", jwt),
    ]);
}
