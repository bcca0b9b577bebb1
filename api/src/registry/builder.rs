//! The builder that declares registry entries.

use super::rules::{Applied, Rules};
use super::{Column, Conversion, Kind, Strategy, Subresource};
use k8s_openapi::{ClusterResourceScope, NamespaceResourceScope, Resource, ResourceScope};
use schemars::JsonSchema;

/// The standard verbs, which nearly every resource supports.
pub(super) const ALL_VERBS: &[&str] =
    &["create", "delete", "deletecollection", "get", "list", "patch", "update", "watch"];

/// A column declaration: heading, type, priority.
type ColumnSpec = (&'static str, &'static str, i32);

/// Builds a [`Kind`].
pub(super) struct Builder {
    kind: Kind,
}

pub(super) fn owned(words: &[&str]) -> Vec<String> {
    words.iter().map(|w| (*w).to_owned()).collect()
}

/// The description of a column.
fn describe(heading: &str) -> &'static str {
    match heading {
        "Name" => "The object's name, unique in its namespace and resource.",
        "Age" => "How long ago the object was created.",
        "Status" => "What state the object is in, in one word.",
        "Ready" => "The number that are ready, out of the total.",
        "Restarts" => "The number of container restarts, and the time since the last one.",
        "Containers" => "The names of the template's containers.",
        "Images" => "The images of the template's containers.",
        "Selector" => "The label selector for the pods.",
        "IP" => "The pod's address.",
        "Node" => "The node the pod runs on.",
        "Nominated Node" => "The node on which other pods are being preempted for this pod.",
        "Readiness Gates" => "The number of the pod's readiness gates that are satisfied.",
        "Type" => "The type of the object.",
        "Holder" => "The identity of the lease's holder.",
        "Data" => "How many entries there are.",
        "Roles" => "The node's roles, from its labels.",
        "Version" => "The version of the node's kubelet.",
        "Internal-IP" => "The node's address inside the cluster.",
        "External-IP" => "The external IP addresses.",
        "OS-Image" => "The node's operating system.",
        "Kernel-Version" => "The node's kernel.",
        "Container-Runtime" => "The node's container runtime and its version.",
        "Cluster-IP" => "The service's address inside the cluster.",
        "Port(s)" => "The ports, with their node ports and protocols.",
        "Up-to-date" => "How many pods have the current template.",
        "Available" => "How many pods have been ready for long enough.",
        "Desired" => "The desired number of pods.",
        "Current" => "How many pods there are.",
        "AddressType" => "The type of the addresses: IPv4, IPv6 or FQDN.",
        "Ports" => "The ports of the endpoints.",
        "Endpoints" => "The addresses of the endpoints.",
        "Last Seen" => "The time since the event last occurred.",
        "First Seen" => "The time since the event first occurred.",
        "Reason" => "The machine-readable reason.",
        "Object" => "The object that the event is about.",
        "Subobject" => "The part of the object that the event is about.",
        "Source" => "The component that reported the event.",
        "Role" => "The member's Raft role: leader, voter or learner.",
        "Created At" => "When the object was created.",
        "Users" => "The users that the role is bound to.",
        "Groups" => "The groups that the role is bound to.",
        "ServiceAccounts" => "The service accounts that the role is bound to.",
        "SignerName" => "The name of the signer.",
        "Requestor" => "The user who created the request.",
        "RequestedDuration" => "The requested validity period of the certificate.",
        "Condition" => "Whether the request is approved, and whether a certificate was issued.",
        "Term" => "The Raft term that the member is in.",
        "Applied" => "The last log entry that the member has applied.",
        "Lag" => "How many log entries the member is behind the newest one known.",
        "Address" => "The address of the member's API server.",
        "Peer-Address" => "The address at which other members connect to this member.",
        "Health" => "Ok, or the problem, as seen by the member that served the request.",
        "Id" => "The member's Raft id, in hexadecimal.",
        "Message" => "What happened.",
        "Count" => "The number of times the event occurred.",
        "Validations" => "How many validations there are.",
        "Mutations" => "How many mutations there are.",
        "ParamKind" => "The kind of the policy's parameters.",
        "PolicyName" => "The policy that is bound.",
        "ParamRef" => "The parameters that it is bound to.",
        "Webhooks" => "How many webhooks there are.",
        "Request" => "The used and the hard quota for requests.",
        "Limit" => "The used and the hard quota for limits.",
        "Value" => "The priority of the class's pods.",
        "Global-Default" => "Whether pods without a class have this one.",
        "PreemptionPolicy" => "Whether the class's pods preempt other pods.",
        "Service" => "The service that serves the version, or Local for this API server.",
        "Error" => "The error from the component's health check.",
        "Volume" => "The volume that the claim is bound to.",
        "Capacity" => "The size of the volume.",
        "Access Modes" => "How the volume can be mounted.",
        "StorageClass" => "The storage class.",
        "VolumeAttributesClass" => "The class of the volume's mutable attributes.",
        "VolumeMode" => "A file system, or a block device.",
        "Reclaim Policy" => "What happens to the volume when its claim is deleted.",
        "Claim" => "The claim that the volume is bound to.",
        "Pod Labels" => "The labels of the template's pods.",
        "Controller" => "The controller of the object.",
        "Revision" => "The revision number of the owner's template.",
        "Node Selector" => "The labels of the nodes that get a pod.",
        "Reference" => "The scale target.",
        "Resource" => "The resource to migrate, with its group.",
        "Targets" => "The current and target values of the metrics.",
        "MinPods" => "The minimum number of replicas.",
        "MaxPods" => "The maximum number of replicas.",
        "Replicas" => "How many pods there are.",
        "Schedule" => "The schedule, in cron format.",
        "Timezone" => "The time zone of the schedule.",
        "Suspend" => "Whether starting new jobs is suspended.",
        "Active" => "How many jobs are running.",
        "Last Schedule" => "How long ago a job was started last.",
        "Completions" => "The number of succeeded pods, out of the required completions.",
        "Duration" => "How long the job has been running, or ran.",
        "Parameters" => "The object that holds additional configuration.",
        "Class" => "The class, which selects the controller that implements the object.",
        "Hosts" => "The host names that are served.",
        "ParentRef" => "The object that the address belongs to.",
        "Pod-Selector" => "The label selector for the pods.",
        "CIDRs" => "The ranges of addresses.",
        "Min Available" => "The minimum number of available pods.",
        "Max Unavailable" => "The maximum number of unavailable pods.",
        "Allowed Disruptions" => "How many pods may be evicted now.",
        "AttachRequired" => "Whether volumes have to be attached to a node first.",
        "PodInfoOnMount" => "Whether the driver receives pod information when it mounts a volume.",
        "StorageCapacity" => "Whether the scheduler considers the driver's storage capacity.",
        "TokenRequests" => "The audiences of the tokens that the driver gets.",
        "RequiresRepublish" => "Whether volumes are republished periodically.",
        "Modes" => "The volume lifecycle modes that the driver supports.",
        "Drivers" => "How many drivers the node has.",
        "Provisioner" => "The provisioner that creates the volumes.",
        "ReclaimPolicy" => "What happens to a volume when its claim is deleted.",
        "VolumeBindingMode" => "When volumes are provisioned and bound.",
        "AllowVolumeExpansion" => "Whether volumes can be expanded.",
        "Attacher" => "The driver that attaches the volume.",
        "PV" => "The volume that is attached.",
        "Attached" => "Whether the volume is attached.",
        "DriverName" => "The driver of the volumes.",
        "Handler" => "The configuration of the container runtime.",
        "State" => "The allocation state of the claim.",
        "Driver" => "The driver of the devices.",
        "Pool" => "The pool that the devices belong to.",
        "PriorityLevel" => "The priority level of the matching requests.",
        "MatchingPrecedence" => {
            "The matching order of the schema; the lowest number is tried first."
        }
        "DistinguisherMethod" => "How requests are divided into flows.",
        "MissingPL" => "Whether the priority level does not exist.",
        "NominalConcurrencyShares" => "The level's share of the server's seats.",
        "cpu" => "The CPU in use, in cores.",
        "memory" => "The memory in use, in bytes.",
        "Window" => "The interval over which CPU usage was measured.",
        "Queues" => "How many queues there are.",
        "HandSize" => "The number of queues that a flow is shuffle-sharded across.",
        "QueueLengthLimit" => "The maximum number of requests that wait in one queue.",
        _ => "",
    }
}

/// Whether a type is namespaced.
pub(super) trait Scope: ResourceScope {
    const IS_NAMESPACED: bool;
}

impl Scope for ClusterResourceScope {
    const IS_NAMESPACED: bool = false;
}

impl Scope for NamespaceResourceScope {
    const IS_NAMESPACED: bool = true;
}

/// Starts an entry for an upstream kind. Its names, scope and field descriptions come from `T`.
pub(super) fn define<T: JsonSchema + Resource<Scope: Scope>>() -> Builder {
    let mut builder = define_own(T::GROUP, T::VERSION, T::KIND, T::URL_PATH_SEGMENT);
    builder.kind.namespaced = T::Scope::IS_NAMESPACED;
    builder.kind.describe = Some(|generator| {
        generator.subschema_for::<T>();
    });
    builder
}

/// Starts an entry for an rkube-specific kind: cluster-scoped, with all verbs and no columns.
pub(super) fn define_own(group: &str, version: &str, kind: &str, plural: &str) -> Builder {
    let package = if group.is_empty() { "core" } else { group.split('.').next().unwrap_or(group) };
    Builder {
        kind: Kind {
            group: group.into(),
            version: version.into(),
            kind: kind.into(),
            plural: plural.into(),
            singular: kind.to_lowercase(),
            short_names: Vec::new(),
            categories: Vec::new(),
            namespaced: false,
            verbs: owned(ALL_VERBS),
            type_name: format!("{package}.{version}.{kind}"),
            columns: Vec::new(),
            selectable_fields: Vec::new(),
            subresources: Vec::new(),
            has_status: false,
            main_ignores: &[],
            status_ignores: &["spec"],
            has_generation: false,
            stored_as: None,
            deprecation: None,
            orphans: false,
            computed: false,
            created_by_update: false,
            needs_revision: false,
            returns_deleted_object: false,
            idle: None,
            describe: None,
            custom: None,
            strategy: Box::new(Applied::new(Rules::default(), false, &[])),
        },
    }
}

impl Builder {
    pub fn short_names(mut self, names: &[&str]) -> Self {
        self.kind.short_names = owned(names);
        self
    }

    pub fn categories(mut self, names: &[&str]) -> Self {
        self.kind.categories = owned(names);
        self
    }

    /// Removes verbs from the full set.
    pub fn without_verbs(mut self, verbs: &[&str]) -> Self {
        self.kind.verbs.retain(|v| !verbs.contains(&v.as_str()));
        self
    }

    /// Sets the columns, with `Name` as the one that identifies the row.
    pub fn columns(mut self, columns: &[ColumnSpec]) -> Self {
        self.kind.columns = columns
            .iter()
            .map(|(name, ty, priority)| Column {
                name: (*name).into(),
                ty: (*ty).into(),
                format: if matches!(*name, "Name" | "Attacher") {
                    "name".into()
                } else {
                    String::new()
                },
                description: describe(name).into(),
                priority: *priority,
            })
            .collect();
        self
    }

    /// Names the selectable fields, in the order of `Strategy::selectable_values`.
    pub fn selectable(mut self, fields: &[&str]) -> Self {
        self.kind.selectable_fields = owned(fields);
        self
    }

    /// Adds the `/status` subresource, so that `spec` and `status` are written separately.
    pub fn status(mut self) -> Self {
        self.kind.has_status = true;
        self.kind.main_ignores = &["status"];
        self.subresource("status", &["get", "patch", "update"])
    }

    /// As [`Builder::status`], for kinds whose `/status` ignores more than the spec.
    pub fn status_ignoring(mut self, fields: &'static [&'static str]) -> Self {
        self.kind.status_ignores = fields;
        self.status()
    }

    /// Makes updates ignore the spec too. Call it after [`Builder::status`].
    pub fn write_once(mut self) -> Self {
        self.kind.main_ignores = &["spec", "status"];
        self
    }

    /// Makes `metadata.generation` count changes of the spec.
    pub fn generation(mut self) -> Self {
        self.kind.has_generation = true;
        self
    }

    /// Sets the deprecation warning that clients receive.
    pub fn deprecated(mut self, warning: &str) -> Self {
        self.kind.deprecation = Some(warning.into());
        self
    }

    /// A deletion without a propagation policy orphans dependents.
    pub fn orphans(mut self) -> Self {
        self.kind.orphans = true;
        self
    }

    /// A PUT of a missing object creates it.
    pub fn created_by_update(mut self) -> Self {
        self.kind.created_by_update = true;
        self
    }

    /// A PUT must specify `resourceVersion`.
    pub fn needs_revision(mut self) -> Self {
        self.kind.needs_revision = true;
        self
    }

    /// A DELETE responds with the object instead of a `Status`.
    pub fn returns_deleted_object(mut self) -> Self {
        self.kind.returns_deleted_object = true;
        self
    }

    /// Marks a kind that has no controller yet. `what` is the missing action, such as "run it". Remove the call when
    /// the kind gets its controller.
    pub fn idle(mut self, what: &'static str) -> Self {
        self.kind.idle = Some(what);
        self
    }

    /// A subresource whose request and response are the kind itself.
    pub fn subresource(mut self, name: &str, verbs: &[&str]) -> Self {
        self.kind.subresources.push(Subresource {
            name: name.into(),
            verbs: owned(verbs),
            kind: None,
        });
        self
    }

    /// A subresource with a different kind (group, version, kind).
    pub fn subresource_of(mut self, name: &str, verbs: &[&str], kind: (&str, &str, &str)) -> Self {
        self.kind.subresources.push(Subresource {
            name: name.into(),
            verbs: owned(verbs),
            kind: Some((kind.0.into(), kind.1.into(), kind.2.into())),
        });
        self
    }

    /// Adds the `/scale` subresource.
    pub fn scale(self) -> Self {
        self.subresource_of("scale", &["get", "patch", "update"], ("autoscaling", "v1", "Scale"))
    }

    /// The objects are computed on request and cannot be created, updated or watched.
    pub fn computed(mut self, verbs: &[&str]) -> Self {
        self.kind.computed = true;
        self.kind.verbs = owned(verbs);
        self
    }

    /// The objects are stored as another kind.
    pub fn stored_as(mut self, conversion: Conversion) -> Self {
        self.kind.stored_as = Some(conversion);
        self
    }

    /// Finishes the entry with rules that extend the common ones.
    pub fn rules(self, rules: Rules) -> Kind {
        let applied = Applied::new(rules, self.kind.has_status, &self.kind.columns);
        self.build(applied)
    }

    /// Finishes the entry with a custom strategy.
    pub fn build(mut self, strategy: impl Strategy + 'static) -> Kind {
        self.kind.strategy = Box::new(strategy);
        self.kind
    }
}
