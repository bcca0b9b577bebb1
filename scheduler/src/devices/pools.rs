//! The devices that drivers publish in ResourceSlices, by pool and by node.
//!
//! A driver rewrites the slices of a pool one by one, under a new generation. Only the newest generation
//! counts, and nothing is allocated from it before all its slices are there.

use crate::node::NodeState;
use k8s_openapi::api::core::v1::{NodeSelector, NodeSelectorTerm};
use k8s_openapi::api::resource::v1::{
    self as api, Counter, DeviceAttribute, DeviceRequestAllocationResult, ResourceSlice,
    ResourceSliceSpec,
};
use rkube_api::affinity::NodeTerm;
use rkube_api::cel::device::Input;
use rkube_api::quantity::Quantity;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt;
use std::sync::{Arc, OnceLock};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct PoolId {
    pub driver: Arc<str>,
    pub name: Arc<str>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct DeviceId {
    pub pool: PoolId,
    pub name: Arc<str>,
}

/// A counter that the partitions of a device share.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct CounterId {
    pool: PoolId,
    set: String,
    name: String,
}

/// The remaining amount of each counter.
pub(crate) type Counters<'a> = HashMap<&'a CounterId, Quantity>;

/// The nodes that can use a device or an allocation.
#[derive(Debug)]
pub(crate) enum Reach {
    Node(String),
    Selected(Vec<(NodeTerm, NodeSelectorTerm)>),
    All,
}

#[derive(Debug)]
pub(crate) struct Device {
    pub id: DeviceId,
    pub spec: api::Device,
    pub reach: Arc<Reach>,
    pub consumes: Vec<(CounterId, Quantity)>,
    /// A field that it sets and this scheduler does not support.
    pub unsupported: Option<&'static str>,
    input: OnceLock<Input>,
}

#[derive(Debug)]
struct Slice {
    pool: PoolId,
    generation: i64,
    /// The number of slices that the pool has in this generation.
    count: i64,
    /// Empty unless all its devices belong to one node.
    node: String,
    devices: Vec<Device>,
    counters: Vec<(CounterId, Quantity)>,
}

#[derive(Clone, Debug, Default)]
struct Pool {
    slices: BTreeMap<String, Arc<Slice>>,
    generation: i64,
    /// The reason why nothing can be allocated from the pool.
    error: Option<String>,
}

/// All ResourceSlices, grouped by pool.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pools {
    by_name: HashMap<String, Arc<Slice>>,
    by_node: HashMap<String, BTreeMap<String, Arc<Slice>>>,
    pools: HashMap<PoolId, Pool>,
}

impl DeviceId {
    pub fn of(result: &DeviceRequestAllocationResult) -> Self {
        let pool = PoolId { driver: (*result.driver).into(), name: (*result.pool).into() };
        DeviceId { pool, name: (*result.device).into() }
    }
}

impl fmt::Display for DeviceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.pool.driver, self.pool.name, self.name)
    }
}

impl Reach {
    fn of(node: &Option<String>, selector: &Option<NodeSelector>, all: Option<bool>) -> Self {
        match (node, selector) {
            (Some(node), _) if !node.is_empty() => Reach::Node(node.clone()),
            (_, None) if all != Some(true) => Reach::Selected(Vec::new()),
            _ => Reach::selected_by(selector.as_ref()),
        }
    }

    /// No selector means all nodes.
    pub fn selected_by(selector: Option<&NodeSelector>) -> Self {
        let Some(selector) = selector else { return Reach::All };
        let terms = selector.node_selector_terms.iter();
        Reach::Selected(terms.filter_map(|t| Some((NodeTerm::of(t)?, t.clone()))).collect())
    }

    pub fn includes(&self, node: &NodeState) -> bool {
        match self {
            Reach::Node(name) => **name == *node.name,
            Reach::Selected(_) => self.term(node).is_some(),
            Reach::All => true,
        }
    }

    /// The term that selects the node, if any.
    pub fn term(&self, node: &NodeState) -> Option<&NodeSelectorTerm> {
        let Reach::Selected(terms) = self else { return None };
        terms.iter().find(|(term, _)| term.matches(&node.name, &node.labels)).map(|(_, term)| term)
    }
}

impl Device {
    /// The device as the input of CEL selectors.
    pub fn input(&self) -> &Input {
        self.input.get_or_init(|| Input::of(&self.id.pool.driver, &self.spec))
    }

    /// Looks up the attribute `DOMAIN/NAME`. A driver may omit its own domain.
    pub fn attribute(&self, name: &str) -> Option<&DeviceAttribute> {
        let all = self.spec.attributes.as_ref()?;
        let short = || name.strip_prefix(&*self.id.pool.driver)?.strip_prefix('/');
        all.get(name).or_else(|| all.get(short()?))
    }

    /// Whether enough remains of every counter that the device consumes.
    pub fn fits(&self, left: &Counters<'_>) -> bool {
        self.consumes.iter().all(|(id, amount)| left.get(id).is_some_and(|left| left >= amount))
    }

    /// Subtracts the device's consumption from the counters, or adds it back.
    pub fn account(&self, left: &mut Counters<'_>, by: fn(Quantity, Quantity) -> Quantity) {
        for (id, amount) in &self.consumes {
            if let Some(left) = left.get_mut(id) {
                *left = by(*left, *amount);
            }
        }
    }
}

fn unsupported(slice: &ResourceSliceSpec, device: &api::Device) -> Option<&'static str> {
    let any = |list: &Option<Vec<String>>| list.as_ref().is_some_and(|list| !list.is_empty());
    let is_list = |a: &DeviceAttribute| {
        a.bools.is_some() || a.ints.is_some() || a.strings.is_some() || a.versions.is_some()
    };
    let mut consumed = device.consumes_counters.iter().flatten();
    let fields = [
        ("allowMultipleAllocations", device.allow_multiple_allocations == Some(true)),
        ("bindingConditions", any(&device.binding_conditions)),
        ("compatibilityGroups", consumed.any(|set| any(&set.compatibility_groups))),
        ("list attributes", device.attributes.iter().flat_map(BTreeMap::values).any(is_list)),
        ("nodeAllocatableResources", device.node_allocatable_resources.is_some()),
        ("skipNodeOperations", any(&slice.skip_node_operations)),
    ];
    fields.into_iter().find_map(|(field, is_set)| is_set.then_some(field))
}

impl Slice {
    fn of(spec: &ResourceSliceSpec) -> Self {
        let pool = PoolId { driver: (*spec.driver).into(), name: (*spec.pool.name).into() };
        let amounts = |set: &str, counters: &BTreeMap<String, Counter>| -> Vec<_> {
            let id =
                |name: &str| CounterId { pool: pool.clone(), set: set.into(), name: name.into() };
            let all = counters.iter();
            all.filter_map(|(name, c)| Some((id(name), Quantity::parse(&c.value.0).ok()?)))
                .collect()
        };
        let reach = Arc::new(Reach::of(&spec.node_name, &spec.node_selector, spec.all_nodes));
        let device = |d: &api::Device| {
            let consumed = d.consumes_counters.iter().flatten();
            Device {
                id: DeviceId { pool: pool.clone(), name: (*d.name).into() },
                reach: match spec.per_device_node_selection {
                    Some(true) => Reach::of(&d.node_name, &d.node_selector, d.all_nodes).into(),
                    _ => reach.clone(),
                },
                consumes: consumed.flat_map(|c| amounts(&c.counter_set, &c.counters)).collect(),
                unsupported: unsupported(spec, d),
                input: OnceLock::new(),
                spec: d.clone(),
            }
        };
        let sets = spec.shared_counters.iter().flatten();
        Slice {
            generation: spec.pool.generation,
            count: spec.pool.resource_slice_count,
            node: spec.node_name.clone().unwrap_or_default(),
            devices: spec.devices.iter().flatten().map(device).collect(),
            counters: sets.flat_map(|set| amounts(&set.name, &set.counters)).collect(),
            pool,
        }
    }
}

impl Pool {
    fn newest(&self) -> impl Iterator<Item = &Arc<Slice>> {
        self.slices.values().filter(|slice| slice.generation == self.generation)
    }

    fn devices(&self) -> impl Iterator<Item = &Device> {
        self.newest().flat_map(|slice| &slice.devices)
    }

    fn counters(&self) -> Counters<'_> {
        self.newest().flat_map(|slice| &slice.counters).map(|(id, all)| (id, *all)).collect()
    }

    fn review(&mut self, id: &PoolId) {
        self.generation = self.slices.values().map(|slice| slice.generation).max().unwrap_or(0);
        self.error = self.find_error().map(|problem| format!("pool {} {problem}", id.name));
    }

    fn find_error(&self) -> Option<String> {
        let seen = self.newest().count();
        if let Some(slice) = self.newest().find(|slice| usize::try_from(slice.count) != Ok(seen)) {
            return Some(format!("has {seen} of {} slices", slice.count));
        }
        let mut names = HashSet::new();
        if let Some(twin) = self.devices().find(|device| !names.insert(&device.id.name)) {
            return Some(format!("has device {} twice", twin.id.name));
        }
        let counters = self.counters();
        let mut consumed = self.devices().flat_map(|device| &device.consumes);
        let (missing, _) = consumed.find(|(id, _)| !counters.contains_key(id))?;
        Some(format!("lacks counter {}/{}", missing.set, missing.name))
    }
}

impl Pools {
    /// Sets a slice, or removes it with `None`.
    pub fn set(&mut self, name: &str, slice: Option<&ResourceSlice>) {
        self.remove(name);
        let Some(slice) = slice.map(|slice| Arc::new(Slice::of(&slice.spec))) else { return };
        let pool = self.pools.entry(slice.pool.clone()).or_default();
        pool.slices.insert(name.into(), slice.clone());
        pool.review(&slice.pool);
        self.by_node.entry(slice.node.clone()).or_default().insert(name.into(), slice.clone());
        self.by_name.insert(name.into(), slice);
    }

    fn remove(&mut self, name: &str) {
        let Some(old) = self.by_name.remove(name) else { return };
        if let Some(slices) = self.by_node.get_mut(&old.node) {
            slices.remove(name);
            if slices.is_empty() {
                self.by_node.remove(&old.node);
            }
        }
        if let Some(pool) = self.pools.get_mut(&old.pool) {
            pool.slices.remove(name);
            pool.review(&old.pool);
            if pool.slices.is_empty() {
                self.pools.remove(&old.pool);
            }
        }
    }

    /// The devices that a node can use, node-local ones first, and the error of a pool that was left out.
    pub fn on(&self, node: &NodeState) -> (Vec<&Device>, Option<&str>) {
        let mut devices = Vec::new();
        let mut error = None;
        let slices = [&*node.name, ""].into_iter().filter_map(|name| self.by_node.get(name));
        for slice in slices.flat_map(BTreeMap::values) {
            let Some(pool) = self.pools.get(&slice.pool) else { continue };
            let mut near = slice.devices.iter().filter(|device| device.reach.includes(node));
            match &pool.error {
                None if slice.generation == pool.generation => devices.extend(near),
                Some(why) if near.next().is_some() => error = Some(why.as_str()),
                _ => {}
            }
        }
        (devices, error)
    }

    /// The remaining counters of these devices' pools, after subtracting the devices taken on any node.
    pub fn left(&self, of: &[&Device], is_taken: impl Fn(&Device) -> bool) -> Counters<'_> {
        let consuming = of.iter().filter(|device| !device.consumes.is_empty());
        let pools: HashSet<&PoolId> = consuming.map(|device| &device.id.pool).collect();
        let mut left = Counters::new();
        for pool in pools.into_iter().filter_map(|id| self.pools.get(id)) {
            left.extend(pool.counters());
            for device in pool.devices().filter(|device| is_taken(device)) {
                device.account(&mut left, std::ops::Sub::sub);
            }
        }
        left
    }
}
