//! A claim's requests, with their classes resolved and their selectors compiled.

use k8s_openapi::api::core::v1::{Taint, Toleration};
use k8s_openapi::api::resource::v1::{
    DeviceClass, DeviceClassConfiguration, DeviceConstraint, DeviceRequest, DeviceSelector,
    DeviceSubRequest, DeviceTaint, DeviceToleration, ExactDeviceRequest, ResourceClaim,
};
use rkube_api::cel::device::Selector;
use rkube_api::toleration::tolerates;
use std::collections::HashMap;
use std::sync::Arc;

/// A DeviceClass.
#[derive(Debug)]
pub(super) struct Class {
    selectors: Result<Vec<Arc<Selector>>, String>,
    pub config: Vec<DeviceClassConfiguration>,
}

/// A claim that has no devices yet.
#[derive(Debug)]
pub(super) struct Unallocated {
    pub object: Arc<ResourceClaim>,
    /// The alternatives of each request, in order of preference. An `exactly` request has one alternative.
    pub requests: Vec<Vec<Alternative>>,
    pub constraints: Vec<Constraint>,
}

/// One way to satisfy a request.
#[derive(Debug)]
pub(super) struct Alternative {
    /// `REQUEST` or `REQUEST/SUBREQUEST`
    pub name: String,
    pub class: Arc<Class>,
    /// The class's selectors come first, because the claim's own may rely on them.
    pub selectors: Vec<Arc<Selector>>,
    /// `None` for all selected devices.
    pub count: Option<usize>,
    pub admin_access: bool,
    pub tolerations: Option<Vec<DeviceToleration>>,
}

/// The devices of some requests must all have an attribute, with the same value or with distinct values.
#[derive(Debug)]
pub(super) struct Constraint {
    pub requests: Option<Vec<String>>,
    pub attribute: String,
    pub distinct: bool,
}

type Classes = HashMap<String, Arc<Class>>;

impl Class {
    pub fn of(class: &DeviceClass) -> Self {
        let spec = class.spec.clone().unwrap_or_default();
        Class { selectors: compile(&spec.selectors), config: spec.config.unwrap_or_default() }
    }
}

fn compile(selectors: &Option<Vec<DeviceSelector>>) -> Result<Vec<Arc<Selector>>, String> {
    let one = |selector: &DeviceSelector| {
        let cel = selector.cel.as_ref().ok_or("a selector without `cel` is not supported")?;
        Selector::compile(&cel.expression).map(Arc::new)
    };
    selectors.iter().flatten().map(one).collect()
}

impl Unallocated {
    /// Reads a claim, or returns why no node can satisfy it.
    pub fn of(object: &Arc<ResourceClaim>, classes: &Classes) -> Result<Self, String> {
        let spec = object.spec.iter().flat_map(|spec| &spec.devices);
        let requests = spec.clone().flat_map(|spec| &spec.requests).flatten().map(|request| {
            alternatives(request, classes).map_err(|why| format!("request {}: {why}", request.name))
        });
        let constraints = spec.flat_map(|spec| &spec.constraints).flatten().map(Constraint::of);
        Ok(Unallocated {
            object: object.clone(),
            requests: requests.collect::<Result<_, _>>()?,
            constraints: constraints.collect::<Result<_, _>>()?,
        })
    }

    pub fn name(&self) -> &str {
        self.object.metadata.name.as_deref().unwrap_or_default()
    }
}

fn alternatives(request: &DeviceRequest, classes: &Classes) -> Result<Vec<Alternative>, String> {
    let of_subrequest = |sub: DeviceSubRequest| {
        let exact = ExactDeviceRequest {
            admin_access: None,
            allocation_mode: sub.allocation_mode,
            capacity: sub.capacity,
            count: sub.count,
            derived_attributes: sub.derived_attributes,
            device_class_name: sub.device_class_name,
            selectors: sub.selectors,
            tolerations: sub.tolerations,
        };
        Alternative::of(format!("{}/{}", request.name, sub.name), &exact, classes)
    };
    match (&request.exactly, request.first_available.as_deref()) {
        (Some(exact), _) => Ok(vec![Alternative::of(request.name.clone(), exact, classes)?]),
        (None, None | Some([])) => Err("only exactly and firstAvailable are supported".into()),
        (None, Some(all)) => all.iter().cloned().map(of_subrequest).collect(),
    }
}

impl Alternative {
    fn of(name: String, spec: &ExactDeviceRequest, classes: &Classes) -> Result<Self, String> {
        if spec.capacity.is_some() {
            return Err("capacity is not supported".into());
        }
        if spec.derived_attributes.is_some() {
            return Err("derivedAttributes is not supported".into());
        }
        let count = match spec.allocation_mode.as_deref().unwrap_or("ExactCount") {
            "ExactCount" => Some(usize::try_from(spec.count.unwrap_or(1)).unwrap_or(usize::MAX)),
            "All" => None,
            other => return Err(format!("allocationMode {other} is not supported")),
        };
        let of_class = |what: &str| format!("device class {} {what}", spec.device_class_name);
        let class =
            classes.get(&spec.device_class_name).ok_or_else(|| of_class("does not exist"))?;
        let mut selectors =
            class.selectors.clone().map_err(|why| of_class(&format!("is invalid: {why}")))?;
        selectors.extend(compile(&spec.selectors)?);
        Ok(Alternative {
            name,
            class: class.clone(),
            selectors,
            count,
            admin_access: spec.admin_access == Some(true),
            tolerations: spec.tolerations.clone(),
        })
    }

    /// Whether the `requests` of a constraint or a configuration include it; an empty list includes all.
    pub fn is_among(&self, requests: &Option<Vec<String>>) -> bool {
        let requests = requests.as_deref().unwrap_or_default();
        let parent = self.name.split_once('/').map(|(parent, _)| parent);
        requests.is_empty() || requests.iter().any(|r| *r == self.name || Some(&**r) == parent)
    }

    /// Whether the taint is tolerated, by the same rules as for node taints. An unknown effect counts as `None`.
    pub fn tolerates(&self, taint: &DeviceTaint) -> bool {
        let DeviceTaint { effect, key, time_added, value } = taint.clone();
        let taint = Taint { effect, key, time_added, value };
        let matches = |DeviceToleration { effect, key, operator, toleration_seconds, value }| {
            tolerates(&Toleration { effect, key, operator, toleration_seconds, value }, &taint)
        };
        !matches!(&*taint.effect, "NoSchedule" | "NoExecute")
            || self.tolerations.iter().flatten().cloned().any(matches)
    }
}

impl Constraint {
    fn of(spec: &DeviceConstraint) -> Result<Self, &'static str> {
        let (attribute, distinct) = match (&spec.match_attribute, &spec.distinct_attribute) {
            (Some(name), None) => (name.clone(), false),
            (None, Some(name)) => (name.clone(), true),
            _ => return Err("a constraint needs either matchAttribute or distinctAttribute"),
        };
        Ok(Constraint { requests: spec.requests.clone(), attribute, distinct })
    }
}
