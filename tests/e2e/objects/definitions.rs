//! CustomResourceDefinitions of the size and style that operators install: six kinds in one group, about 400 KiB of
//! YAML. Two of them embed full pod templates in lists of solvers.

use serde_json::{Map, Value, json};

pub const GROUP: &str = "deeds.example.com";
/// Kind, plural, scope, short names, categories.
type Names =
    (&'static str, &'static str, &'static str, &'static [&'static str], &'static [&'static str]);
const KINDS: [Names; 6] = [
    ("Deed", "deeds", "Namespaced", &["dd", "dds"], &["deed-office", "registry"]),
    ("DeedRequest", "deedrequests", "Namespaced", &["dr", "drs"], &["deed-office", "registry"]),
    ("Notary", "notaries", "Namespaced", &[], &["registry"]),
    ("ClusterNotary", "clusternotaries", "Cluster", &[], &["registry"]),
    ("Errand", "errands", "Namespaced", &[], &["registry", "registry-acts"]),
    ("Witness", "witnesses", "Namespaced", &[], &["registry", "registry-acts"]),
];

/// The CRDs, in the order of [`KINDS`].
pub fn all() -> Vec<Value> {
    KINDS.iter().map(definition).collect()
}

/// The plural names of the CRDs.
pub fn plurals() -> Vec<&'static str> {
    KINDS.iter().map(|names| names.1).collect()
}

fn definition((kind, plural, scope, short, categories): &Names) -> Value {
    let spec = match *kind {
        "Notary" | "ClusterNotary" => notary(),
        "Errand" | "Witness" => errand(),
        _ => deed(),
    };
    let column = |name: &str, path: &str| json!({"name": name, "type": "string", "jsonPath": path, "priority": i64::from(name == "Status")});
    let conditions = r#".status.conditions[?(@.type=="Ready")]"#;
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("{plural}.{GROUP}"),
            "labels": {"app.kubernetes.io/name": "registry", "app.kubernetes.io/version": "1"}},
        "spec": {
            "group": GROUP, "scope": scope,
            "names": {"kind": kind, "listKind": format!("{kind}List"), "plural": plural,
                "singular": kind.to_lowercase(), "shortNames": short, "categories": categories},
            "versions": [{
                "name": "v1", "served": true, "storage": true, "subresources": {"status": {}},
                "additionalPrinterColumns": [
                    column("Ready", &format!("{conditions}.status")),
                    column("Status", &format!("{conditions}.message")),
                    {"name": "Age", "type": "date", "jsonPath": ".metadata.creationTimestamp"}],
                "selectableFields": [{"jsonPath": ".spec.notaryRef.name"}],
                "schema": {"openAPIV3Schema": {
                    "type": "object", "required": ["spec"],
                    "description": format!("A {kind} stands for what a notary has to do, or has done, for the client that \
                         asked for it.\nIts status tells how far that has come."),
                    "properties": {
                        "apiVersion": text("The version of the schema that this object is written in."),
                        "kind": text("The kind of thing that this object stands for."),
                        "metadata": {"type": "object"},
                        "spec": spec, "status": status()}}}}],
        },
    })
}

fn text(description: &str) -> Value {
    json!({"type": "string", "description": description})
}

fn number(description: &str) -> Value {
    json!({"type": "integer", "format": "int32", "description": description})
}

fn list(description: &str, items: Value) -> Value {
    json!({"type": "array", "description": description, "items": items, "x-kubernetes-list-type": "atomic"})
}

fn object(description: &str, required: &[&str], fields: Vec<(&str, Value)>) -> Value {
    let fields: Map<String, Value> = fields.into_iter().map(|(k, v)| (k.to_owned(), v)).collect();
    let mut out = json!({"type": "object", "description": description, "properties": fields});
    if !required.is_empty() {
        out["required"] = json!(required);
    }
    out
}

fn texts(description: &str) -> Value {
    json!({"type": "object", "description": description, "additionalProperties": {"type": "string"}})
}

fn notary_ref() -> Value {
    let mut out = object(
        "Who shall do it.",
        &["name"],
        vec![
            ("group", text("The group of the notary's kind.")),
            (
                "kind",
                text("The notary's kind: Notary, or ClusterNotary for one of the whole cluster."),
            ),
            ("name", text("The notary's name.")),
        ],
    );
    out["properties"]["kind"]["default"] = "Notary".into();
    out
}

fn deed() -> Value {
    let secret = object(
        "A key of a Secret in the same namespace.",
        &["name"],
        vec![
            ("name", text("The Secret's name.")),
            ("key", text("The key; some fields have one that is taken where none is given.")),
        ],
    );
    let mut out = object(
        "What is wanted.",
        &["notaryRef"],
        vec![
            ("notaryRef", notary_ref()),
            ("duration", text("How long it shall be good, as Go writes durations.")),
            (
                "names",
                json!({"type": "array", "items": {"type": "string"}, "x-kubernetes-list-type": "set",
            "description": "The names that it is about, each one once."}),
            ),
            (
                "uses",
                list(
                    "What it may be used for.",
                    json!({"type": "string",
            "enum": ["signing", "sealing", "showing", "any"]}),
                ),
            ),
            ("copies", number("How many copies are kept.")),
            (
                "quorum",
                json!({"x-kubernetes-int-or-string": true, "description": "How many must agree.",
            "anyOf": [{"type": "integer"}, {"type": "string"}]}),
            ),
            ("passwordRef", secret.clone()),
            (
                "stores",
                list(
                    "Where copies go.",
                    object(
                        "One place.",
                        &["name"],
                        vec![
                            ("name", text("Its name.")),
                            ("passwordRef", secret),
                            ("labels", texts("Labels there.")),
                        ],
                    ),
                ),
            ),
            (
                "extra",
                json!({"type": "object", "description": "Whatever the notary understands.",
            "x-kubernetes-preserve-unknown-fields": true}),
            ),
        ],
    );
    out["properties"]["copies"]["minimum"] = 1.into();
    out["x-kubernetes-validations"] = json!([{
        "rule": "!has(self.copies) || self.copies < 100", "message": "too many copies"}]);
    out
}

fn errand() -> Value {
    object(
        "What is to be done, and how it is proven.",
        &["notaryRef"],
        vec![
            ("notaryRef", notary_ref()),
            (
                "request",
                json!({"type": "string", "format": "byte", "description": "What was asked."}),
            ),
            ("solver", solver()),
        ],
    )
}

fn notary() -> Value {
    object(
        "How a notary works.",
        &[],
        vec![
            ("notaryRef", notary_ref()),
            (
                "office",
                object(
                    "Where it is.",
                    &["server"],
                    vec![
                        ("server", text("Its address.")),
                        ("email", text("Who is written to.")),
                        (
                            "solvers",
                            list(
                                "How it is proven that the asker may ask; the first that fits is taken.",
                                solver(),
                            ),
                        ),
                        ("fallback", solver()),
                    ],
                ),
            ),
        ],
    )
}

fn solver() -> Value {
    object(
        "One way to prove something.",
        &[],
        vec![
            (
                "selector",
                object(
                    "What it is for.",
                    &[],
                    vec![
                        ("matchLabels", texts("Labels that the asker must have.")),
                        ("zones", list("Zones that it is for.", json!({"type": "string"}))),
                    ],
                ),
            ),
            (
                "pod",
                object(
                    "Proves it by a pod that answers.",
                    &[],
                    vec![
                        ("podTemplate", pod_template()),
                        ("serviceType", text("The type of the Service before it.")),
                    ],
                ),
            ),
            (
                "gateway",
                object(
                    "Proves it by a pod behind a gateway.",
                    &[],
                    vec![
                        ("podTemplate", pod_template()),
                        ("labels", texts("Labels of the route.")),
                    ],
                ),
            ),
        ],
    )
}

fn pod_template() -> Value {
    object(
        "What the pods are made from.",
        &[],
        vec![
            (
                "metadata",
                object(
                    "Labels and annotations of the pods.",
                    &[],
                    vec![
                        ("annotations", texts("Annotations that the pods get.")),
                        ("labels", texts("Labels that the pods get.")),
                    ],
                ),
            ),
            (
                "spec",
                object(
                    "What of a pod's spec can be chosen.",
                    &[],
                    vec![
                        ("affinity", affinity()),
                        ("nodeSelector", texts("Labels that a node must have.")),
                        ("priorityClassName", text("The pods' priority.")),
                        ("serviceAccountName", text("Who the pods are.")),
                        (
                            "tolerations",
                            list(
                                "Taints that the pods put up with.",
                                object(
                                    "One taint.",
                                    &[],
                                    vec![
                                        ("key", text("The taint's key; none for all taints.")),
                                        (
                                            "operator",
                                            text(
                                                "How key and value are compared: Exists or Equal.",
                                            ),
                                        ),
                                        ("value", text("The taint's value.")),
                                        (
                                            "effect",
                                            text("The taint's effect; none for all effects."),
                                        ),
                                        (
                                            "tolerationSeconds",
                                            json!({"type": "integer", "format": "int64",
                    "description": "How long a taint that drives pods away is put up with."}),
                                        ),
                                    ],
                                ),
                            ),
                        ),
                    ],
                ),
            ),
        ],
    )
}

fn affinity() -> Value {
    let pods = || {
        vec![
            (
                "preferredDuringSchedulingIgnoredDuringExecution",
                list("Better where these hold.", weighted("podAffinityTerm", pod_term())),
            ),
            (
                "requiredDuringSchedulingIgnoredDuringExecution",
                list("Only where these hold.", pod_term()),
            ),
        ]
    };
    object(
        "Where the pods may run, and where they had better.",
        &[],
        vec![
            (
                "nodeAffinity",
                object(
                    "By nodes' labels.",
                    &[],
                    vec![
                        (
                            "preferredDuringSchedulingIgnoredDuringExecution",
                            list("Better where these hold.", weighted("preference", node_term())),
                        ),
                        (
                            "requiredDuringSchedulingIgnoredDuringExecution",
                            list("Only where these hold.", node_term()),
                        ),
                    ],
                ),
            ),
            ("podAffinity", object("Near other pods.", &[], pods())),
            ("podAntiAffinity", object("Far from other pods.", &[], pods())),
        ],
    )
}

fn weighted(name: &str, term: Value) -> Value {
    object(
        "A wish and its weight.",
        &[name, "weight"],
        vec![
            (name, term),
            ("weight", number("How much it counts beside the other wishes, from 1 to 100.")),
        ],
    )
}

fn expressions() -> Value {
    list(
        "Conditions that must all hold.",
        object(
            "A condition on a label.",
            &["key", "operator"],
            vec![
                ("key", text("The label that the condition is about.")),
                (
                    "operator",
                    text(
                        "How the label's value is held against the values: In, NotIn, Exists, \
            DoesNotExist, and for nodes Gt and Lt as well.",
                    ),
                ),
                (
                    "values",
                    list(
                        "What the value is held against; none for Exists and DoesNotExist.",
                        json!({"type": "string"}),
                    ),
                ),
            ],
        ),
    )
}

fn node_term() -> Value {
    object(
        "Conditions on nodes.",
        &[],
        vec![("matchExpressions", expressions()), ("matchFields", expressions())],
    )
}

fn selector(description: &str) -> Value {
    let mut out = object(
        description,
        &[],
        vec![
            ("matchExpressions", expressions()),
            ("matchLabels", texts("Labels and the values that they must have.")),
        ],
    );
    out["x-kubernetes-map-type"] = "atomic".into();
    out
}

fn pod_term() -> Value {
    object(
        "Other pods, and what being near to them means.",
        &["topologyKey"],
        vec![
            ("labelSelector", selector("Which pods are meant, by their labels.")),
            ("namespaceSelector", selector("In which namespaces, by the namespaces' labels.")),
            ("namespaces", list("In which namespaces, by name.", json!({"type": "string"}))),
            (
                "matchLabelKeys",
                list(
                    "Labels in which the other pods must be like these.",
                    json!({"type": "string"}),
                ),
            ),
            (
                "mismatchLabelKeys",
                list(
                    "Labels in which the other pods must not be like these.",
                    json!({"type": "string"}),
                ),
            ),
            ("topologyKey", text("The label of nodes by whose value two of them are one place.")),
        ],
    )
}

fn status() -> Value {
    object(
        "How far it is.",
        &[],
        vec![
            (
                "conditions",
                json!({"type": "array", "x-kubernetes-list-type": "map",
                "x-kubernetes-list-map-keys": ["type"], "description": "What can be said of it.",
                "items": object("One thing that can be said.", &["type", "status"], vec![
                    ("type", text("What is said.")),
                    ("status", json!({"type": "string", "enum": ["True", "False", "Unknown"]})),
                    ("reason", text("Why, in one word.")),
                    ("message", text("Why, for people.")),
                    ("lastTransitionTime", json!({"type": "string", "format": "date-time"})),
                    ("observedGeneration", json!({"type": "integer", "format": "int64"})),
                ])}),
            ),
            ("revision", number("How often it was done again.")),
        ],
    )
}
