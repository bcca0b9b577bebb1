//! Checks whether a node can satisfy the resource claims of one pod.

use super::claim::{ClaimRef, Reservation, admits};
use super::pools::{Counters, Device, Reach};
use super::reason::NoDevices;
use super::request::{Alternative, Unallocated};
use super::search::{MAX_PER_CLAIM, Offer, search};
use super::{Devices, allocation};
use crate::node::NodeState;
use crate::pod::PodInfo;
use rkube_api::object::typed::is_controlled_by;
use rkube_cel::{Budget, EvalError, PER_CALL_LIMIT, RUNTIME_BUDGET};
use rkube_runtime::ObjectKey;
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::ptr;
use std::sync::Arc;

/// The search budget on one node, …
const MAX_STEPS_PER_NODE: usize = 100_000;
/// … until a pod has used this many steps on all nodes together, since other pods are waiting; …
const MAX_STEPS_PER_POD: usize = 1_000_000;
/// … and the budget per node after that, so that hard nodes don't hide an easy one.
const MIN_STEPS_PER_NODE: usize = 1_000;

type NodeResult = Result<Vec<Reservation>, NoDevices>;

/// The claims of the pod that is being scheduled.
#[derive(Debug)]
pub(crate) struct Needs {
    devices: Arc<Devices>,
    allocated: Vec<(Reservation, Reach)>,
    unallocated: Vec<Unallocated>,
    /// The remaining budgets for searches and for selectors.
    steps: Cell<usize>,
    cost: Cell<u64>,
    /// The first error of a selector, other than an exhausted budget. It keeps the pod off every node.
    selector_error: OnceCell<NoDevices>,
    /// Results by node, so that a repeated check gives the same result whatever budget is left.
    results: RefCell<HashMap<Arc<str>, NodeResult>>,
    /// Selector results, so that a device shared by thousands of nodes is evaluated once. The pointers stay valid while
    /// `self` lives.
    selected: RefCell<HashMap<(*const Alternative, *const Device), bool>>,
}

/// The devices available on a node.
struct Supply<'a> {
    devices: Vec<&'a Device>,
    /// Why a pool was left out.
    pool_error: Option<&'a str>,
    left: Counters<'a>,
}

impl Needs {
    /// Looks up the pod's claims, or returns why it fits no node.
    pub fn of(pod: &PodInfo, devices: Arc<Devices>) -> Result<Self, NoDevices> {
        let mut needs = Needs {
            devices,
            allocated: Vec::new(),
            unallocated: Vec::new(),
            steps: MAX_STEPS_PER_POD.into(),
            cost: RUNTIME_BUDGET.into(),
            selector_error: OnceCell::new(),
            results: RefCell::default(),
            selected: RefCell::default(),
        };
        let mut seen = HashSet::new();
        for claim in &pod.resource_claims {
            let (name, added) = match claim {
                ClaimRef::Pending(entry) => {
                    (entry, Err("has not been created from its template yet".into()))
                }
                _ if !seen.insert(claim.key()) => continue,
                ClaimRef::Named(key) => (&key.name, needs.add(pod, key, false)),
                ClaimRef::Generated(key) => (&key.name, needs.add(pod, key, true)),
            };
            added
                .map_err(|why| NoDevices::Claim(format!("resourceclaim {name:?} {why}").into()))?;
        }
        Ok(needs)
    }

    fn add(&mut self, pod: &PodInfo, key: &ObjectKey, is_own: bool) -> Result<(), String> {
        let claim = self.devices.claims.get(key).ok_or("not found")?;
        if is_own && !is_controlled_by(&claim.metadata, &pod.uid) {
            return Err("was not created for this pod".into());
        }
        admits(claim, &pod.uid)?;
        if let Some(allocation) = self.devices.allocation(claim) {
            let reach = Reach::selected_by(allocation.node_selector.as_ref());
            self.allocated.push((Reservation::of(claim, allocation), reach));
        } else {
            let read = Unallocated::of(claim, &self.devices.classes);
            self.unallocated.push(read.map_err(|why| format!("can't be allocated: {why}"))?);
        }
        Ok(())
    }

    /// The error of a selector on one of the nodes that were examined so far.
    pub fn selector_error(&self) -> Option<NoDevices> {
        self.selector_error.get().cloned()
    }

    /// The existing or new allocation of each claim if the pod is placed on the node.
    pub fn on(&self, node: &NodeState) -> NodeResult {
        if let Some((far, _)) = self.allocated.iter().find(|(_, reach)| !reach.includes(node)) {
            return Err(NoDevices::Elsewhere(far.claim.name.as_str().into()));
        }
        let allocate = || self.allocate(node).map_err(|why| NoDevices::Unallocatable(why.into()));
        let mut results = self.results.borrow_mut();
        let mut all = results.entry(node.name.clone()).or_insert_with(allocate).clone()?;
        all.extend(self.allocated.iter().map(|(reservation, _)| reservation.clone()));
        Ok(all)
    }

    fn allocate(&self, node: &NodeState) -> Result<Vec<Reservation>, String> {
        let (devices, pool_error) = self.devices.pools.on(node);
        let left = self.devices.pools.left(&devices, |device| self.devices.is_taken(device));
        let supply = Supply { devices, pool_error, left };
        let mut requests = Vec::new();
        for claim in &self.unallocated {
            for request in &claim.requests {
                let offers = self.offers(claim, request, &supply);
                requests.push(offers.map_err(|why| format!("claim {}: {why}", claim.name()))?);
            }
        }
        let allowed = self.steps.get().clamp(MIN_STEPS_PER_NODE, MAX_STEPS_PER_NODE);
        let mut steps = allowed;
        let picks = search(&requests, supply.left, &mut steps);
        self.steps.set(self.steps.get().saturating_sub(allowed - steps));
        let picks = picks?;
        let claims = self.unallocated.iter();
        Ok(claims
            .map(|c| Reservation::of(&c.object, allocation::of(c, &picks, node).into()))
            .collect())
    }

    /// The alternatives of a request that can be satisfied when other requests are ignored. On success there is at
    /// least one.
    fn offers<'a>(
        &self,
        claim: &'a Unallocated,
        request: &'a [Alternative],
        supply: &Supply<'a>,
    ) -> Result<Vec<Offer<'a>>, String> {
        let mut offers = Vec::new();
        let mut lacks = Vec::new();
        for alternative in request {
            let name = &alternative.name;
            let mut selected = Vec::new();
            for &device in &supply.devices {
                let failed = |error| {
                    let why = format!(
                        "a selector of {name} fails on {}: CEL runtime error: {error}",
                        device.id
                    );
                    if self.cost.get() > 0 {
                        let error = format!("resourceclaim {:?}: {why}", claim.name());
                        self.selector_error.get_or_init(|| NoDevices::Claim(error.into()));
                    }
                    why
                };
                if self.selects(alternative, device).map_err(failed)? {
                    selected.push(device);
                }
            }
            let count = alternative.count.unwrap_or(selected.len().max(1));
            match self.available(alternative, count, selected, supply) {
                Ok(devices) => offers.push(Offer { claim, alternative, count, devices }),
                Err(lack) => lacks.push(format!("request {name} {lack}")),
            }
        }
        if offers.is_empty() { Err(lacks.join("; ")) } else { Ok(offers) }
    }

    fn selects(&self, alternative: &Alternative, device: &Device) -> Result<bool, EvalError> {
        let pair = (ptr::from_ref(alternative), ptr::from_ref(device));
        if let Some(known) = self.selected.borrow().get(&pair) {
            return Ok(*known);
        }
        let allowed = self.cost.get().min(PER_CALL_LIMIT);
        let mut budget = Budget::new(allowed);
        let mut each = alternative.selectors.iter().map(|s| s.matches(device.input(), &mut budget));
        let result = each.find(|matched| *matched != Ok(true)).unwrap_or(Ok(true));
        self.cost.set(self.cost.get() - (allowed - budget.remaining()));
        let selected = result?;
        self.selected.borrow_mut().insert(pair, selected);
        Ok(selected)
    }

    /// The selected devices that are available, or why they are fewer than `count`.
    fn available<'a>(
        &self,
        alternative: &Alternative,
        count: usize,
        selected: Vec<&'a Device>,
        supply: &Supply<'_>,
    ) -> Result<Vec<&'a Device>, String> {
        if let (None, Some(pool_error)) = (alternative.count, supply.pool_error) {
            return Err(format!("needs all devices, but {pool_error}"));
        }
        if count > MAX_PER_CLAIM {
            return Err(format!(
                "needs {count} devices, but the limit per claim is {MAX_PER_CLAIM}"
            ));
        }
        let mut free = Vec::new();
        let mut hindered = BTreeMap::<String, usize>::new();
        for &device in &selected {
            match self.hindrance(alternative, device, &supply.left) {
                Some(why) => *hindered.entry(why).or_default() += 1,
                None => free.push(device),
            }
        }
        if free.len() >= count {
            return Ok(free);
        }
        let mut facts = vec![format!("{} of {} match", selected.len(), supply.devices.len())];
        facts.extend(hindered.iter().map(|(why, devices)| format!("{devices} {why}")));
        facts.extend(supply.pool_error.map(String::from));
        Err(format!("needs {count} device(s), {} available ({})", free.len(), facts.join(", ")))
    }

    fn hindrance(&self, of: &Alternative, device: &Device, left: &Counters<'_>) -> Option<String> {
        if let Some(field) = device.unsupported {
            Some(format!("with unsupported {field}"))
        } else if let Some(taint) = self.devices.taints(device).find(|taint| !of.tolerates(taint)) {
            Some(format!("with untolerated taint {}", taint.key))
        } else if of.admin_access {
            None
        } else if self.devices.is_taken(device) {
            Some("in use".into())
        } else {
            (!device.fits(left)).then(|| "short of shared counters".into())
        }
    }
}
