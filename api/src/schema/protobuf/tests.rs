//! Tests of protobuf: round trips, hostile input, and a body from a real kubectl.

use super::*;
use crate::schema::{Transcoder, builtin, check};
use proptest::prelude::*;
use serde_json::json;

fn id(name: &str) -> TypeId {
    builtin().id(name).unwrap_or_else(|| panic!("no type {name}"))
}

fn round_trip(name: &str, gvk: &GroupVersionKind, value: &Value) -> Value {
    let schema = builtin();
    let bytes = encode(schema, gvk, id(name), value).unwrap();
    decode(schema, id(name), &bytes).unwrap().value
}

#[test]
fn encoding_matches_go_byte_for_byte() {
    let gvk = GroupVersionKind::new("v1", "ConfigMap");
    let value = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}, "data": {"k": "v"}});
    let bytes = encode(builtin(), &gvk, id("core.v1.ConfigMap"), &value).unwrap();
    let want = [
        &b"k8s\0"[..],
        b"\x0a\x0f\x0a\x02v1\x12\x09ConfigMap",
        b"\x12\x1b\x0a\x11\x0a\x01a\x12\0\x1a\0\x22\0\x2a\0\x32\0\x38\0\x42\0",
        b"\x12\x06\x0a\x01k\x12\x01v",
        b"\x1a\x00\x22\x00",
    ]
    .concat();
    assert_eq!(bytes, want);
}

/// Whether `value` contains all of `sent`. A round trip may add the values that Go always encodes.
fn contains_all(value: &Value, sent: &Value) -> bool {
    match (value, sent) {
        (Value::Object(all), Value::Object(some)) => some
            .iter()
            .all(|(key, sent)| all.get(key).is_some_and(|value| contains_all(value, sent))),
        (Value::Array(all), Value::Array(some)) => {
            all.len() == some.len()
                && all.iter().zip(some).all(|(value, sent)| contains_all(value, sent))
        }
        _ => value == sent,
    }
}

#[test]
fn round_trip_keeps_significant_zero_values() {
    let gvk = GroupVersionKind::new("apps/v1", "Deployment");
    let value = json!({"apiVersion": "apps/v1", "kind": "Deployment",
        "metadata": {"name": "d", "creationTimestamp": "2026-11-20T16:53:00Z"},
        "spec": {"replicas": 0, "selector": {}, "strategy": {"rollingUpdate": {"maxSurge": "25%", "maxUnavailable": 0}},
            "template": {"spec": {"automountServiceAccountToken": false,
                "containers": [{"name": "", "resources": {"limits": {"cpu": "500m"}},
                    "livenessProbe": {"httpGet": {"port": 80}, "periodSeconds": 3}}],
                "volumes": [{"name": "e", "emptyDir": {}},
                    {"name": "c", "configMap": {"name": "x", "optional": false}}]}}}});
    let back = round_trip("apps.v1.Deployment", &gvk, &value);
    assert!(contains_all(&back, &value), "{back}");
}

/// Covers nulls and empty strings in lists and maps.
#[test]
fn zero_values_within_lists_and_maps_are_sent() {
    let gvk = GroupVersionKind::new("authorization.k8s.io/v1", "SubjectAccessReview");
    let sent = json!({"spec": {"extra": {"a": null, "b": ["", "x"]}, "groups": [""]}});
    let back = round_trip("authorization.v1.SubjectAccessReview", &gvk, &sent);
    assert_eq!(back["spec"]["extra"], json!({"a": [], "b": ["", "x"]}));
    assert_eq!(back["spec"]["groups"], json!([""]));
    let gvk = GroupVersionKind::new("v1", "ConfigMap");
    let back = round_trip("core.v1.ConfigMap", &gvk, &json!({"data": {"a": null, "": ""}}));
    assert_eq!(back["data"], json!({"a": "", "": ""}));
}

/// An explicit zero in JSON, and what remains after protobuf, which cannot encode empty lists.
#[test]
fn explicit_zero_is_kept_where_go_distinguishes_it_from_unset() {
    let schema = builtin();
    for (name, field, zero, kept) in [
        ("admissionregistration.v1.MutatingAdmissionPolicySpec", "failurePolicy", json!(""), true),
        (
            "admissionregistration.v1.ValidatingAdmissionPolicyBindingSpec",
            "policyName",
            json!(""),
            false,
        ),
        (
            "admissionregistration.v1.ValidatingAdmissionPolicyBindingSpec",
            "validationActions",
            json!([]),
            false,
        ),
        ("apiextensions.v1.CustomResourceDefinitionStatus", "conditions", json!([]), true),
        ("apiextensions.v1.CustomResourceDefinitionStatus", "storedVersions", json!([]), true),
        ("apiextensions.v1.CustomResourceDefinitionVersion", "deprecationWarning", json!(""), true),
        ("apiextensions.v1.CustomResourceSubresourceScale", "labelSelectorPath", json!(""), true),
        ("apiextensions.v1.ServiceReference", "path", json!(""), true),
        ("apiextensions.v1.WebhookClientConfig", "url", json!(""), true),
        ("authentication.v1.TokenRequestStatus", "expirationTimestamp", json!(null), true),
        ("authentication.v1.TokenReviewSpec", "token", json!(""), false),
        ("core.v1.ContainerRestartRule", "action", json!(""), false),
        ("core.v1.ContainerRestartRuleOnExitCodes", "operator", json!(""), false),
        ("core.v1.EnvVar", "value", json!(""), false),
        ("core.v1.ImageVolumeStatus", "imageRef", json!(""), false),
        ("core.v1.PodCertificateProjection", "keyType", json!(""), false),
        ("core.v1.PodCertificateProjection", "signerName", json!(""), false),
        ("core.v1.PodSchedulingGroup", "podGroupName", json!(""), true),
        ("core.v1.PodSpec", "containers", json!([]), true),
        ("core.v1.ResourceHealth", "message", json!(""), true),
        ("core.v1.ServicePort", "appProtocol", json!(""), true),
        ("core.v1.Taint", "timeAdded", json!(null), false),
        ("meta.v1.Condition", "lastTransitionTime", json!(null), true),
        ("networking.v1.ParentReference", "name", json!(""), false),
        ("networking.v1.ParentReference", "resource", json!(""), false),
        ("resource.v1.AllocatedDeviceStatus", "conditions", json!([]), true),
        ("resource.v1.AllocatedDeviceStatus", "shareID", json!(""), true),
        ("resource.v1.CounterSet", "counters", json!({}), false),
        ("resource.v1.Device", "nodeName", json!(""), true),
        ("resource.v1.DeviceClaim", "requests", json!([]), true),
        ("resource.v1.DeviceClassSpec", "extendedResourceName", json!(""), true),
        ("resource.v1.DeviceConstraint", "distinctAttribute", json!(""), true),
        ("resource.v1.DeviceConstraint", "matchAttribute", json!(""), true),
        ("resource.v1.DeviceCounterConsumption", "counters", json!({}), false),
        ("resource.v1.DeviceRequestAllocationResult", "shareID", json!(""), true),
        ("resource.v1.NodeAllocatableResourceMapping", "capacityKey", json!(""), true),
        ("resource.v1.ResourceSliceSpec", "nodeName", json!(""), true),
    ] {
        let sent = json!({field: zero}).to_string();
        let read = super::super::decode(schema, id(name), sent.as_bytes(), FieldValidation::Strict);
        let read = read.unwrap().value;
        assert_eq!(read.get(field), kept.then_some(&zero), "{name}.{field} in JSON");
        let message = encode_message(schema, id(name), &read).unwrap();
        let back = decode_message(schema, id(name), &message).unwrap();
        let kept = kept && !zero.is_array();
        assert_eq!(back.get(field), kept.then_some(&zero), "{name}.{field} in protobuf");
    }
}

/// The body of `kubectl create deployment x --image=a`, version 1.33.
const CREATE_DEPLOYMENT: &str = "
    6b3873000a150a07617070732f7631120a4465706c6f796d656e74129b010a1b0a017812001a0022002a0032
    00380042005a080a03617070120178126e0801120a0a080a036170701201781a560a1a0a0012001a0022002a
    003200380042005a080a036170701201781238121a0a01611201612a0042006a007200800100880100900100
    a201001a00320042004a0052005800600068008201008a01009a0100c2010022020a00280038001a0c080010
    0018002000280038001a002200";

#[test]
fn reads_and_writes_what_kubectl_sends() {
    let digits: Vec<u8> = CREATE_DEPLOYMENT.bytes().filter(u8::is_ascii_hexdigit).collect();
    let body: Vec<u8> = digits
        .chunks(2)
        .map(|pair| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap())
        .collect();
    assert_eq!(peek_kind(&body).unwrap(), GroupVersionKind::new("apps/v1", "Deployment"));
    let got = decode(builtin(), id("apps.v1.Deployment"), &body).unwrap().value;
    assert_eq!(
        got,
        json!({"apiVersion": "apps/v1", "kind": "Deployment",
            "metadata": {"name": "x", "labels": {"app": "x"}},
            "spec": {"replicas": 1, "selector": {"matchLabels": {"app": "x"}}, "strategy": {},
                "template": {"metadata": {"labels": {"app": "x"}},
                    "spec": {"containers": [{"name": "a", "image": "a", "resources": {}}]}}},
            "status": {}})
    );
    let gvk = GroupVersionKind::new("apps/v1", "Deployment");
    assert_eq!(encode(builtin(), &gvk, id("apps.v1.Deployment"), &got).unwrap(), body);
}

/// The body is what client-go sends for a new namespace: empty strings, a zero time and empty structs.
#[test]
fn drops_the_zero_values_that_go_writes() {
    let mut w = Writer::default();
    w.message(1, |w| {
        w.string(1, "ns");
        for n in 2..=6 {
            w.string(n, "");
        }
        w.int(7, 0);
        w.message(8, |_| {});
    });
    w.message(2, |_| {});
    w.message(3, |w| w.string(1, ""));
    let bytes = envelope(&GroupVersionKind::new("v1", "Namespace"), &w.finish());
    let got = decode(builtin(), id("core.v1.Namespace"), &bytes).unwrap().value;
    assert_eq!(
        got,
        json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "ns"}, "spec": {}, "status": {}})
    );
}

#[test]
fn lists_and_watch_frames_embed_encoded_objects() {
    let schema = builtin();
    let pod = json!({"metadata": {"name": "p"}});
    let message = encode_message(schema, id("core.v1.Pod"), &pod).unwrap();
    let list = GroupVersionKind::new("v1", "PodList");
    // Lengths that take one, two and three bytes, in several pieces.
    let names = (1..200).chain([20_000]).map(|length| "p".repeat(length));
    let pods: Vec<_> = names.map(|name| json!({"metadata": {"name": name}})).collect();
    let items =
        pods.iter().map(|pod| encode_message(schema, id("core.v1.Pod"), pod).unwrap().into());
    let pieces = encode_list(schema, &list, &json!({"resourceVersion": "7"}), items.collect());
    let bytes: Vec<u8> = pieces.unwrap().flatten().collect();
    let got = decode(schema, id("core.v1.PodList"), &bytes).unwrap().value;
    let sent = json!({"apiVersion": "v1", "kind": "PodList", "metadata": {"resourceVersion": "7"}, "items": pods});
    assert!(contains_all(&got, &sent), "{got}");
    let object = envelope(&GroupVersionKind::new("v1", "Pod"), &message);
    let frame = watch_frame("ADDED", &object);
    assert_eq!(frame.len() as u32 - 4, u32::from_be_bytes(frame[..4].try_into().unwrap()));
    let event = GroupVersionKind::new("meta.k8s.io/v1", "WatchEvent");
    let got = decode(schema, id("meta.v1.WatchEvent"), &envelope(&event, &frame[4..])).unwrap();
    assert_eq!(got.value["object"]["kind"], "Pod");
    assert_eq!(got.value["type"], "ADDED");
}

#[test]
fn every_list_has_its_items_in_field_two() {
    let lists = builtin().iter().filter(|(_, def)| {
        let items = def.fields.get("items").map(|f| &f.ty);
        let of_objects = matches!(items, Some(FieldType::List { item, .. }) if matches!(**item, FieldType::Struct(_)));
        def.has_protobuf && of_objects && def.name.ends_with("List")
    });
    for (_, def) in lists {
        assert_eq!(def.fields.get("items").unwrap().number, 2, "{}", def.name);
        assert_eq!(def.fields.get("metadata").unwrap().number, 1, "{}", def.name);
    }
}

#[test]
fn rejects_broken_and_hostile_bodies() {
    let schema = builtin();
    let gvk = GroupVersionKind::new("v1", "Pod");
    let mut any = b"{}".to_vec();
    for _ in 0..150 {
        let mut w = Writer::default();
        w.message(2, |w| w.bytes(1, &any));
        any =
            envelope(&GroupVersionKind::new("meta.k8s.io/v1", "WatchEvent"), &w.finish()).to_vec();
    }
    let mut mass = Writer::default();
    mass.message(2, |w| (0..=MAX_OBJECTS).for_each(|_| w.bytes(2, b"")));
    for (name, body, want) in [
        ("core.v1.Pod", b"{}".to_vec(), "does not appear to be a protobuf message"),
        ("core.v1.Pod", envelope(&gvk, &[0x0a, 9]).to_vec(), "unexpected EOF"),
        ("core.v1.Pod", envelope(&gvk, &[0x08, 1]).to_vec(), "wrong wire type"),
        ("core.v1.Pod", envelope(&gvk, &[0x0a, 3, 0x0a, 1, 0xff]).to_vec(), "not valid UTF-8"),
        ("core.v1.Pod", envelope(&gvk, &mass.finish()).to_vec(), "too many objects"),
        ("meta.v1.WatchEvent", any, "exceeded max depth"),
    ] {
        let error = decode(schema, id(name), &body).unwrap_err();
        assert!(error.message.contains(want), "{want}: {}", error.message);
    }
    let table = id("meta.v1.Table");
    assert_eq!(encode(schema, &gvk, table, &json!({})).unwrap_err().reason, Reason::NotAcceptable);
}

/// Generates random values of a type.
struct Random(u64);

impl Random {
    fn below(&mut self, n: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 16) % n
    }

    fn text(&mut self) -> String {
        (0..self.below(6))
            .map(|_| ['a', 'Z', '0', 'é', '"', '\n'][self.below(6) as usize])
            .collect()
    }

    fn value(&mut self, ty: &FieldType, depth: u32) -> Value {
        match ty {
            FieldType::Scalar(scalar) => self.scalar(*scalar),
            FieldType::Any => json!({"f:x": self.text(), "n": null}),
            FieldType::Struct(id) => self.structure(*id, depth),
            FieldType::Either(both) => match self.below(2) {
                0 => self.value(&both.0, depth),
                _ => self.value(&both.1, depth),
            },
            FieldType::List { item, .. } => {
                (0..=self.below(3)).map(|_| self.value(item, depth + 1)).collect()
            }
            FieldType::Map { value, .. } => Value::Object(
                (0..=self.below(3)).map(|_| (self.text(), self.value(value, depth + 1))).collect(),
            ),
        }
    }

    fn structure(&mut self, id: TypeId, depth: u32) -> Value {
        let def = builtin().get(id);
        let mut map = Map::new();
        for (name, field) in def.fields.iter() {
            if field.number > 0 && self.below(3 + u64::from(depth * depth)) == 0 {
                map.insert(name.into(), self.value(&field.ty, depth + 1));
            }
        }
        Value::Object(map)
    }

    fn scalar(&mut self, scalar: Scalar) -> Value {
        match scalar {
            Scalar::String => self.text().into(),
            Scalar::Int32 => (self.below(5) as i32 - 2).into(),
            Scalar::Int64 => (self.below(u64::MAX) as i64).into(),
            Scalar::Double => 0.5.into(),
            Scalar::Bool => (self.below(2) == 0).into(),
            Scalar::Bytes => STANDARD.encode(self.text()).into(),
            Scalar::Time => scalar::time_text(self.below(4_000_000_000) as i64).into(),
            Scalar::MicroTime => {
                scalar::micro_time_text(self.below(4_000_000_000) as i64, 123_456_000).into()
            }
            Scalar::Duration => "1m30s".into(),
            Scalar::Quantity => ["0", "500m", "1Gi", "-3"][self.below(4) as usize].into(),
            Scalar::IntOrString => match self.below(2) {
                0 => self.text().into(),
                _ => (self.below(3) as i32).into(),
            },
        }
    }
}

/// Converts JSON to protobuf and back, for each type in the table.
#[test]
fn every_type_round_trips() {
    let schema = builtin();
    let gvk = GroupVersionKind::new("", "");
    for (id, def) in schema.iter().filter(|(_, def)| def.has_protobuf) {
        for seed in 1..=8u64 {
            let sent = Random(seed << 20 | 12345).structure(id, 0).to_string();
            let decoded =
                super::super::decode(schema, id, sent.as_bytes(), FieldValidation::Strict);
            let value = decoded.unwrap_or_else(|e| panic!("{}: {e}: {sent}", def.name)).value;
            let bytes = encode(schema, &gvk, id, &value).unwrap();
            let back = decode(schema, id, &bytes).unwrap().value;
            assert!(contains_all(&back, &value), "{}: {value} became {back}", def.name);
            assert_eq!(encode(schema, &gvk, id, &back).unwrap(), bytes, "{}", def.name);
        }
    }
}

/// Also covers values that were never decoded, because the server builds some objects itself.
#[test]
fn transcoding_json_matches_encoding_a_value() {
    let schema = builtin();
    let mut of_list = Transcoder::new(schema);
    let mut same = |id: TypeId, value: &Value| {
        let json = value.to_string();
        let expected = encode_message(schema, id, value);
        let check = |transcoder: &mut Transcoder<'_>| {
            let direct = transcoder.transcode(id, json.as_bytes()).map(Vec::from);
            assert_eq!(direct, expected, "{}: {value}", schema.get(id).name);
        };
        // Alone, after another object, and after an equal one.
        check(&mut Transcoder::new(schema));
        check(&mut of_list);
        check(&mut of_list);
    };
    for (id, _) in schema.iter() {
        (1..=8u64).for_each(|seed| same(id, &Random(seed << 20 | 12345).structure(id, 0)));
    }
    let long = "x".repeat(20_000);
    for odd in [json!(null), json!(1), json!(long), json!([null, [1], {}]), json!({"a": null})] {
        let metadata = json!({"name": odd, "labels": odd, "finalizers": odd, "unknown": odd,
            "creationTimestamp": odd, "managedFields": [{"fieldsV1": null}]});
        let spec = json!({"containers": odd, "volumes": [{"emptyDir": odd}], "priority": odd});
        same(id("core.v1.Pod"), &json!({"metadata": metadata, "spec": spec, "status": odd}));
    }
    assert!(of_list.transcode(id("core.v1.Pod"), b"[]").is_err());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(600))]

    #[test]
    fn any_value_survives(seed in 1u64.., pick in 0usize..10_000) {
        let schema = builtin();
        let types: Vec<TypeId> =
            schema.iter().filter(|(_, def)| def.has_protobuf).map(|(id, _)| id).collect();
        let id = types[pick % types.len()];
        let value = Random(seed).structure(id, 0);
        let value = check(schema, id, value, FieldValidation::Strict).unwrap().value;
        let gvk = GroupVersionKind { group: String::new(), version: String::new(), kind: String::new() };
        let bytes = encode(schema, &gvk, id, &value).unwrap();
        let back = decode(schema, id, &bytes).unwrap().value;
        prop_assert!(contains_all(&back, &value), "{}: {} became {}", schema.get(id).name, value, back);
    }

    #[test]
    fn garbage_never_panics(mut body in proptest::collection::vec(any::<u8>(), 0..300), pick in 0u32..500) {
        let gvk = GroupVersionKind::new("v1", "Pod");
        body = envelope(&gvk, &body).to_vec();
        let _ = decode(builtin(), TypeId(pick), &body);
    }

    #[test]
    fn damage_never_panics(seed in 1u64.., at in 0usize..4000, bit in 0u8..8) {
        let schema = builtin();
        let id = id("core.v1.Pod");
        let value = Random(seed).structure(id, 0);
        let mut bytes = encode(schema, &GroupVersionKind::new("v1", "Pod"), id, &value).unwrap().to_vec();
        let at = at % bytes.len();
        bytes[at] ^= 1 << bit;
        let _ = decode(schema, id, &bytes);
    }
}

#[test]
fn packed_fields_give_the_same_message() {
    let mut pod = json!({"metadata": {"managedFields": [{"fieldsV1": {"f:spec": {}}}]}});
    let plain = encode_message(builtin(), id("core.v1.Pod"), &pod).unwrap();
    managed::pack(&mut pod);
    assert_eq!(encode_message(builtin(), id("core.v1.Pod"), &pod).unwrap(), plain);
}
