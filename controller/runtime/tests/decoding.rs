//! Every object that the API accepts decodes in every component.
//!
//! The objects are generated from the API's schema, with fields absent, null, empty and at their limits,
//! and pass through the API server's decoder. Validation is skipped, so they are a superset of what
//! the API stores.

use k8s_openapi::api::*;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions;
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration;
use kube::Resource;
use proptest::prelude::*;
use proptest::sample::Index;
use rkube_api::schema::{self, FieldType, FieldValidation, Scalar, TypeId};
use rkube_api::{GroupVersionKind, registry, typed};
use rkube_runtime::Cached;
use rkube_runtime::cache::Meta;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::sync::LazyLock;

/// A type that components decode the objects of a kind into.
struct Decoder {
    kind: GroupVersionKind,
    decode: fn(&str) -> serde_json::Result<()>,
    /// Objects of the kind that set one field each.
    samples: Vec<Value>,
}

impl Decoder {
    fn of<K: Resource<DynamicType = ()>>(decode: fn(&str) -> serde_json::Result<()>) -> Self {
        let kind = GroupVersionKind::new(&K::api_version(&()), &K::kind(&()));
        Decoder {
            samples: values(&FieldType::Struct(type_of(&kind)), &mut Vec::new()),
            kind,
            decode,
        }
    }

    fn plain<K: Resource<DynamicType = ()> + DeserializeOwned>() -> Self {
        Self::of::<K>(|json| typed::from_json::<K>(json, None).map(drop))
    }

    fn cached<K: Cached>() -> Self {
        Self::of::<K>(|json| K::read_trimmed(json).map(drop))
    }

    /// Returns whether the API's decoder accepts the object. Panics if it does and this decoder does not.
    fn check(&self, object: Value) -> bool {
        let schema = schema::builtin();
        let id = type_of(&self.kind);
        let Ok(accepted) = schema::check(schema, id, object, FieldValidation::Strict) else {
            return false;
        };
        let mut object = accepted.value;
        object["apiVersion"] = self.kind.api_version().into();
        object["kind"] = self.kind.kind.clone().into();
        object["metadata"]["name"] = "sample".into();
        schema::apply_defaults(schema, id, &mut object);
        let json = object.to_string();
        let metadata = typed::from_json::<Meta>(&json, None).map(drop);
        if let Err(error) = (self.decode)(&json).and(metadata) {
            panic!("{error}: {json}");
        }
        true
    }
}

macro_rules! decoders {
    ($how:ident: $($($module:ident)::+ { $($kind:ident)+ })+) => {
        [$({ use $($module)::+ as group; vec![$(Decoder::$how::<group::$kind>()),+] }),+].into_iter().flatten()
    };
}

static DECODERS: LazyLock<Vec<Decoder>> = LazyLock::new(|| {
    let cached = decoders!(cached:
        rkube_runtime { Pod }
        admissionregistration::v1 { ValidatingAdmissionPolicy }
        apps::v1 { ControllerRevision DaemonSet Deployment ReplicaSet StatefulSet }
        autoscaling::v2 { HorizontalPodAutoscaler }
        batch::v1 { CronJob Job }
        certificates::v1 { CertificateSigningRequest }
        coordination::v1 { Lease }
        k8s_openapi::api::core::v1 {
            ConfigMap Endpoints Event Namespace Node PersistentVolume PersistentVolumeClaim
            ReplicationController ResourceQuota Secret Service ServiceAccount
        }
        discovery::v1 { EndpointSlice }
        networking::v1 { Ingress IngressClass }
        policy::v1 { PodDisruptionBudget }
        rbac::v1 { ClusterRole }
        resource::v1 { DeviceClass DeviceTaintRule ResourceClaim ResourceClaimTemplate ResourceSlice }
        storage::v1 { CSIDriver CSINode CSIStorageCapacity StorageClass VolumeAttachment }
    );
    let plain = decoders!(plain:
        admissionregistration::v1 {
            MutatingAdmissionPolicy MutatingAdmissionPolicyBinding MutatingWebhookConfiguration
            ValidatingAdmissionPolicyBinding ValidatingWebhookConfiguration
        }
        apiextensions::v1 { CustomResourceDefinition }
        apiregistration::v1 { APIService }
        autoscaling::v1 { HorizontalPodAutoscaler }
        certificates::v1 { ClusterTrustBundle }
        k8s_openapi::api::core::v1 { LimitRange Pod PodTemplate }
        events::v1 { Event }
        flowcontrol::v1 { FlowSchema PriorityLevelConfiguration }
        networking::v1 { IPAddress NetworkPolicy ServiceCIDR }
        node::v1 { RuntimeClass }
        rbac::v1 { ClusterRoleBinding Role RoleBinding }
        scheduling::v1 { PriorityClass }
        storage::v1 { VolumeAttributesClass }
        storagemigration::v1 { StorageVersionMigration }
    );
    cached.chain(plain).collect()
});

fn type_of(kind: &GroupVersionKind) -> TypeId {
    schema::builtin().id_of_kind(&kind.group, &kind.version, &kind.kind).expect("a built-in kind")
}

/// Sample values of a type, each with one field, item or entry per level. `outer` stops recursion in recursive types.
fn values(ty: &FieldType, outer: &mut Vec<TypeId>) -> Vec<Value> {
    let mut all = match ty {
        FieldType::Struct(id) if outer.contains(id) => vec![json!({})],
        FieldType::Struct(id) => {
            outer.push(*id);
            let mut all = vec![json!({})];
            for (name, field) in schema::builtin().get(*id).fields.iter() {
                all.extend(values(&field.ty, outer).into_iter().map(|value| json!({name: value})));
            }
            outer.pop();
            all
        }
        FieldType::List { item, .. } => {
            values(item, outer).into_iter().map(|item| json!([item])).chain([json!([])]).collect()
        }
        FieldType::Map { value, .. } => {
            values(value, outer).into_iter().map(|v| json!({"k": v})).chain([json!({})]).collect()
        }
        FieldType::Either(both) => [values(&both.0, outer), values(&both.1, outer)].concat(),
        FieldType::Any => vec![json!({"k": [null]}), json!([]), json!(1.5), json!("")],
        FieldType::Scalar(scalar) => scalars(*scalar),
    };
    all.push(Value::Null);
    all
}

fn scalars(scalar: Scalar) -> Vec<Value> {
    let times =
        ["0000-01-01T00:00:00Z", "9999-12-30T22:00:00.999999Z", "2016-12-31T23:59:60+23:59"];
    match scalar {
        Scalar::String => vec![json!("\"\n")],
        Scalar::Int32 => vec![json!(i32::MIN)],
        Scalar::Int64 => vec![json!(i64::MAX)],
        Scalar::Double => vec![json!(1), json!(1e300)],
        Scalar::Bool => vec![json!(true)],
        Scalar::Bytes => vec![json!(""), json!("aG\r\nk=")],
        Scalar::Time | Scalar::MicroTime => times.map(Value::from).into(),
        Scalar::Duration => vec![json!("-1.5h")],
        Scalar::Quantity => vec![json!(1.5), json!("8Ei")],
        Scalar::IntOrString => vec![json!(-1), json!("")],
    }
}

/// Adds the fields of `other` to an object. The first items of two lists are merged too.
fn merge(target: &mut Value, other: &Value) {
    match (target, other) {
        (Value::Object(fields), Value::Object(others)) => {
            others.iter().for_each(|(k, v)| merge(fields.entry(k).or_insert(Value::Null), v));
        }
        (Value::Array(items), Value::Array(others)) if !items.is_empty() && !others.is_empty() => {
            merge(&mut items[0], &others[0]);
        }
        (target, other) => *target = other.clone(),
    }
}

#[test]
fn every_kind_that_clients_can_write_and_watch_has_a_decoder() {
    let has = |kind: &registry::Kind, verb| kind.verbs.iter().any(|v| v == verb);
    let kinds = registry::builtin().kinds.iter().filter(|k| has(k, "create") && has(k, "watch"));
    let missing: Vec<_> = kinds
        .map(|kind| GroupVersionKind::new(&kind.api_version(), &kind.kind))
        .filter(|kind| !DECODERS.iter().any(|decoder| decoder.kind == *kind))
        .collect();
    assert_eq!(missing, []);
}

#[test]
fn every_field_decodes_when_absent_null_or_at_its_limit() {
    for decoder in DECODERS.iter() {
        let accepted = decoder.samples.iter().filter(|s| decoder.check((*s).clone())).count();
        assert_eq!(accepted, decoder.samples.len(), "{:?}", decoder.kind);
    }
}

#[test]
fn list_item_without_a_kind_is_decoded_as_the_kind_of_its_list() {
    let json = r#"{"status": {"conditions": [{"type": "Probe", "lastTransitionTime": null}]}}"#;
    let kind = GroupVersionKind::new("v1", "Service");
    let service: k8s_openapi::api::core::v1::Service = typed::from_json(json, Some(&kind)).unwrap();
    let condition = &service.status.unwrap().conditions.unwrap()[0];
    assert_eq!(condition.last_transition_time.0.to_string(), "0001-01-01T00:00:00Z");
}

proptest! {
    #[test]
    fn combinations_of_fields_decode(kind: Index, fields in prop::collection::vec(any::<Index>(), 1..60)) {
        let decoder = kind.get(&DECODERS);
        let mut object = json!({});
        fields.iter().for_each(|field| merge(&mut object, field.get(&decoder.samples)));
        prop_assert!(decoder.check(object));
    }
}
