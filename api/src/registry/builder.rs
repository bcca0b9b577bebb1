//! The compact form in which an entry is written.

use super::rules::{Applied, Rules};
use super::{Column, Conversion, Kind, Strategy, Subresource};
use k8s_openapi::{ClusterResourceScope, NamespaceResourceScope, Resource, ResourceScope};
use schemars::JsonSchema;

/// The verbs of nearly every resource.
pub(super) const ALL_VERBS: &[&str] =
    &["create", "delete", "deletecollection", "get", "list", "patch", "update", "watch"];

/// One column as it stands in an entry: heading, type, priority.
type ColumnSpec = (&'static str, &'static str, i32);

/// A [`Kind`] in the making.
pub(super) struct Builder {
    kind: Kind,
}

pub(super) fn owned(words: &[&str]) -> Vec<String> {
    words.iter().map(|w| (*w).to_owned()).collect()
}

/// What a column shows.
fn describe(heading: &str) -> &'static str {
    match heading {
        "Name" => "The object's name, unique in its namespace and resource.",
        "Age" => "How long ago the object was created.",
        "Status" => "What state the object is in, in one word.",
        "Ready" => "How many are ready, of how many.",
        "Restarts" => "How often containers were started again, and when last.",
        "Containers" => "The names of the template's containers.",
        "Images" => "The images of the template's containers.",
        "Selector" => "The labels that choose the pods.",
        "IP" => "The pod's address.",
        "Node" => "The node the pod runs on.",
        "Nominated Node" => "The node on which room is being made for the pod.",
        "Readiness Gates" => "How many of the pod's own readiness conditions hold.",
        "Type" => "The sort of the object.",
        "Holder" => "Who holds the lease.",
        "Data" => "How many entries there are.",
        "Roles" => "What the node is for, by its labels.",
        "Version" => "The version of the node's kubelet.",
        "Internal-IP" => "The node's address inside the cluster.",
        "External-IP" => "The addresses that reach it from outside.",
        "OS-Image" => "The node's operating system.",
        "Kernel-Version" => "The node's kernel.",
        "Container-Runtime" => "What runs the node's containers, and its version.",
        "Cluster-IP" => "The service's address inside the cluster.",
        "Port(s)" => "The ports, with those on the nodes and their protocols.",
        "Up-to-date" => "How many pods have the current template.",
        "Available" => "How many pods have been ready for long enough.",
        "Desired" => "How many pods are wanted.",
        "Current" => "How many pods there are.",
        "AddressType" => "The family of the addresses.",
        "Ports" => "The ports of the endpoints.",
        "Endpoints" => "The addresses of the endpoints.",
        "Last Seen" => "How long ago it happened last.",
        "First Seen" => "How long ago it happened first.",
        "Reason" => "Why it was told, in one word.",
        "Object" => "What it is about.",
        "Subobject" => "The part of the object that it is about.",
        "Source" => "Who told it.",
        "Role" => "What the member is to the cluster: leader, voter or learner.",
        "Created At" => "When the object was created.",
        "Users" => "The users that the role is given to.",
        "Groups" => "The groups that the role is given to.",
        "ServiceAccounts" => "The service accounts that the role is given to.",
        "SignerName" => "Who is to sign.",
        "Requestor" => "Who asks.",
        "RequestedDuration" => "How long the certificate is to be good.",
        "Condition" => "Whether it is approved, and what came of it.",
        "Term" => "The Raft term that the member is in.",
        "Applied" => "The last log entry that the member has applied.",
        "Lag" => "How many log entries the member is behind the newest one known.",
        "Address" => "Where the member's API server is.",
        "Peer-Address" => "Where other members reach it.",
        "Health" => "Ok, or what is wrong, as the member that was asked sees it.",
        "Id" => "The member's Raft id, in hexadecimal.",
        "Message" => "What happened.",
        "Count" => "How often it happened.",
        "Validations" => "How many validations there are.",
        "Mutations" => "How many mutations there are.",
        "ParamKind" => "The kind of the policy's parameters.",
        "PolicyName" => "The policy that is bound.",
        "ParamRef" => "The parameters that it is bound to.",
        "Webhooks" => "How many webhooks there are.",
        "Request" => "What is requested, of what may be.",
        "Limit" => "What limits add up to, of what they may.",
        "Value" => "The priority of the class's pods.",
        "Global-Default" => "Whether pods without a class have this one.",
        "PreemptionPolicy" => "Whether the class's pods displace others.",
        "Service" => "Where the version is served; Local is here.",
        "Error" => "What went wrong when the component was asked.",
        "Volume" => "The volume that the claim is bound to.",
        "Capacity" => "How much the volume holds.",
        "Access Modes" => "How the volume can be mounted.",
        "StorageClass" => "The class of storage.",
        "VolumeAttributesClass" => "The class of the volume's changeable attributes.",
        "VolumeMode" => "A file system, or a block device.",
        "Reclaim Policy" => "What becomes of the volume when its claim is gone.",
        "Claim" => "The claim that the volume is bound to.",
        "Pod Labels" => "The labels of the template's pods.",
        "Controller" => "What acts on the object.",
        "Revision" => "The number of this state of the owner's template.",
        "Node Selector" => "The labels of the nodes that get a pod.",
        "Reference" => "What is scaled.",
        "Resource" => "What is to be written anew, with its group.",
        "Targets" => "The metrics: what they are, and what they should be.",
        "MinPods" => "The fewest pods there may be.",
        "MaxPods" => "The most pods there may be.",
        "Replicas" => "How many pods there are.",
        "Schedule" => "When jobs are started, in cron's form.",
        "Timezone" => "The time zone of the schedule.",
        "Suspend" => "Whether no new jobs are started.",
        "Active" => "How many jobs are running.",
        "Last Schedule" => "How long ago a job was started last.",
        "Completions" => "How many pods have succeeded, of how many.",
        "Duration" => "How long the job has run, or did.",
        "Parameters" => "The object with more of the configuration.",
        "Class" => "The class, which chooses who serves the object.",
        "Hosts" => "The host names that are served.",
        "ParentRef" => "The object that the address belongs to.",
        "Pod-Selector" => "The labels that choose the pods.",
        "CIDRs" => "The ranges of addresses.",
        "Min Available" => "How many pods have to stay.",
        "Max Unavailable" => "How many pods may be missing.",
        "Allowed Disruptions" => "How many pods may be evicted now.",
        "AttachRequired" => "Whether volumes have to be attached to a node first.",
        "PodInfoOnMount" => "Whether the driver is told the pod when it mounts.",
        "StorageCapacity" => "Whether the scheduler is to mind the driver's capacity.",
        "TokenRequests" => "The audiences of the tokens that the driver gets.",
        "RequiresRepublish" => "Whether volumes are published again from time to time.",
        "Modes" => "The life cycles of volumes that the driver serves.",
        "Drivers" => "How many drivers the node has.",
        "Provisioner" => "Who makes the volumes.",
        "ReclaimPolicy" => "What becomes of a volume when its claim is gone.",
        "VolumeBindingMode" => "When volumes are made and bound.",
        "AllowVolumeExpansion" => "Whether volumes may grow.",
        "Attacher" => "Who attaches the volume.",
        "PV" => "The volume that is attached.",
        "Attached" => "Whether the volume is attached.",
        "DriverName" => "The driver of the volumes.",
        "Handler" => "The configuration of the container runtime.",
        "State" => "How far the claim has come.",
        "Driver" => "The driver of the devices.",
        "Pool" => "The pool that the devices belong to.",
        "PriorityLevel" => "The priority level of the matching requests.",
        "MatchingPrecedence" => "Which schema is tried first: the lowest number.",
        "DistinguisherMethod" => "What tells flows apart.",
        "MissingPL" => "Whether the priority level does not exist.",
        "NominalConcurrencyShares" => "The level's share of the server's seats.",
        "cpu" => "The CPU in use, in cores.",
        "memory" => "The memory in use, in bytes.",
        "Window" => "How long the use of the CPU was looked at.",
        "Queues" => "How many queues there are.",
        "HandSize" => "How many queues a flow may stand in.",
        "QueueLengthLimit" => "How many requests wait in a queue at most.",
        _ => "",
    }
}

/// Where the objects of a type live.
pub(super) trait Scope: ResourceScope {
    const IS_NAMESPACED: bool;
}

impl Scope for ClusterResourceScope {
    const IS_NAMESPACED: bool = false;
}

impl Scope for NamespaceResourceScope {
    const IS_NAMESPACED: bool = true;
}

/// Starts an entry for a kind of Kubernetes: its names, its scope and what its fields are for are those
/// of its type.
pub(super) fn define<T: JsonSchema + Resource<Scope: Scope>>() -> Builder {
    let mut builder = define_own(T::GROUP, T::VERSION, T::KIND, T::URL_PATH_SEGMENT);
    builder.kind.namespaced = T::Scope::IS_NAMESPACED;
    builder.kind.describe = Some(|generator| {
        generator.subschema_for::<T>();
    });
    builder
}

/// Starts an entry for a kind that Kubernetes does not have, with all verbs and no columns, outside of
/// namespaces.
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
            comes_back_deleted: false,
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

    /// Takes verbs away from the full set.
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

    /// `spec` and `status` have different writers; adds `/status`.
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

    /// Updates ignore the spec too. Follows [`Builder::status`].
    pub fn write_once(mut self) -> Self {
        self.kind.main_ignores = &["spec", "status"];
        self
    }

    /// `metadata.generation` counts changes of the spec.
    pub fn generation(mut self) -> Self {
        self.kind.has_generation = true;
        self
    }

    /// Warns whoever uses the kind.
    pub fn deprecated(mut self, warning: &str) -> Self {
        self.kind.deprecation = Some(warning.into());
        self
    }

    /// A deletion that doesn't say what becomes of dependents leaves them behind.
    pub fn orphans(mut self) -> Self {
        self.kind.orphans = true;
        self
    }

    /// A PUT of an object that is not there creates it.
    pub fn created_by_update(mut self) -> Self {
        self.kind.created_by_update = true;
        self
    }

    /// A PUT must say which revision it replaces.
    pub fn needs_revision(mut self) -> Self {
        self.kind.needs_revision = true;
        self
    }

    /// A DELETE answers with the object instead of its name alone.
    pub fn comes_back_deleted(mut self) -> Self {
        self.kind.comes_back_deleted = true;
        self
    }

    /// Nothing acts on the objects yet: what does not happen, as in "run it". Goes when the kind gets
    /// its controller.
    pub fn idle(mut self, what: &'static str) -> Self {
        self.kind.idle = Some(what);
        self
    }

    /// A subresource that takes and gives the kind itself.
    pub fn subresource(mut self, name: &str, verbs: &[&str]) -> Self {
        self.kind.subresources.push(Subresource {
            name: name.into(),
            verbs: owned(verbs),
            kind: None,
        });
        self
    }

    /// A subresource with a kind of its own (group, version, kind).
    pub fn subresource_of(mut self, name: &str, verbs: &[&str], kind: (&str, &str, &str)) -> Self {
        self.kind.subresources.push(Subresource {
            name: name.into(),
            verbs: owned(verbs),
            kind: Some((kind.0.into(), kind.1.into(), kind.2.into())),
        });
        self
    }

    /// `/scale`.
    pub fn scale(self) -> Self {
        self.subresource_of("scale", &["get", "patch", "update"], ("autoscaling", "v1", "Scale"))
    }

    /// The objects are made on request: there is nothing to create, change or watch.
    pub fn computed(mut self, verbs: &[&str]) -> Self {
        self.kind.computed = true;
        self.kind.verbs = owned(verbs);
        self
    }

    /// The objects are kept in the form of another kind.
    pub fn stored_as(mut self, conversion: Conversion) -> Self {
        self.kind.stored_as = Some(conversion);
        self
    }

    /// Ends the entry with what it adds to the rules of every kind.
    pub fn rules(self, rules: Rules) -> Kind {
        let applied = Applied::new(rules, self.kind.has_status, &self.kind.columns);
        self.build(applied)
    }

    /// Ends the entry with rules of its own making.
    pub fn build(mut self, strategy: impl Strategy + 'static) -> Kind {
        self.kind.strategy = Box::new(strategy);
        self.kind
    }
}
