//! CEL selectors of DeviceClasses and ResourceClaims, and their `device` variable.

use crate::quantity::Quantity;
use k8s_openapi::api::resource::v1::{Device, DeviceAttribute};
use rkube_cel::Activation;
use rkube_cel::EvalError;
use rkube_cel::semver::Semver;
use rkube_cel::types::{ObjectTable, Type};
use rkube_cel::value::{Key, Map, Object, Value};
use rkube_cel::{Budget, Env, Program};
use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

const DEVICE_TYPE: &str = "kubernetes.DRADevice";

static ENV: LazyLock<Env> = LazyLock::new(|| {
    let by_domain = |ty| Type::map(Type::String, Type::map(Type::String, ty));
    let fields = BTreeMap::from([
        ("driver".into(), Type::String),
        ("allowMultipleAllocations".into(), Type::Bool),
        ("attributes".into(), by_domain(Type::Dyn)),
        ("capacity".into(), by_domain(Type::Opaque("kubernetes.Quantity".into(), Arc::new([])))),
    ]);
    let objects = ObjectTable([(DEVICE_TYPE.into(), fields)].into());
    Env::new(Arc::new(objects)).with("device", Type::object(DEVICE_TYPE))
});

/// A compiled selector.
#[derive(Debug)]
pub struct Selector(Program);

/// A device as the input of a selector.
#[derive(Debug)]
pub struct Input {
    device: Value,
    /// The attributes and the capacity. In both, an unknown domain evaluates to an empty map.
    by_domain: [Arc<Map>; 2],
}

impl Selector {
    /// Compiles an expression.
    ///
    /// # Errors
    /// The detail for an `Invalid value` field error.
    pub fn compile(expression: &str) -> Result<Self, String> {
        let program =
            Program::compile(&ENV, expression).map_err(|e| format!("compilation failed: {e}"))?;
        match program.result_type() {
            Type::Bool | Type::Dyn => Ok(Selector(program)),
            other => Err(format!("must evaluate to bool or the unknown type, not {other}")),
        }
    }

    /// Whether the selector matches the device.
    ///
    /// # Errors
    /// If evaluation fails or exceeds the budget.
    pub fn matches(&self, input: &Input, budget: &mut Budget) -> Result<bool, EvalError> {
        let activation = Activation::default().with("device", input.device.clone());
        match self.0.evaluate(&activation.with_total_maps(&input.by_domain), budget)? {
            Value::Bool(selected) => Ok(selected),
            other => Err(format!("the result is of type {}, not bool", other.type_of()).into()),
        }
    }
}

impl Input {
    /// Builds the input for a device of `driver`.
    pub fn of(driver: &str, device: &Device) -> Self {
        let attributes = by_domain(driver, &device.attributes, attribute);
        let capacity = by_domain(driver, &device.capacity, |capacity| {
            Quantity::parse(&capacity.value.0).ok().map(Value::Quantity)
        });
        let is_shared = device.allow_multiple_allocations == Some(true);
        let fields = BTreeMap::from([
            ("driver".into(), driver.into()),
            ("allowMultipleAllocations".into(), is_shared.into()),
            ("attributes".into(), Value::Map(attributes.clone())),
            ("capacity".into(), Value::Map(capacity.clone())),
        ]);
        let device = Value::Object(Arc::new(Object { name: DEVICE_TYPE.into(), fields }));
        Input { device, by_domain: [attributes, capacity] }
    }
}

/// Groups values by domain. An unqualified name belongs to the driver's domain.
fn by_domain<T>(
    driver: &str,
    named: &Option<BTreeMap<String, T>>,
    value: impl Fn(&T) -> Option<Value>,
) -> Arc<Map> {
    let key = |text: &str| Key::String(text.into());
    let mut domains: BTreeMap<&str, Map> = BTreeMap::new();
    for (name, item) in named.iter().flatten() {
        let (domain, id) = name.split_once('/').unwrap_or((driver, name));
        domains.entry(domain).or_default().extend(value(item).map(|value| (key(id), value)));
    }
    Arc::new(domains.into_iter().map(|(name, map)| (key(name), Value::Map(map.into()))).collect())
}

fn attribute(attribute: &DeviceAttribute) -> Option<Value> {
    None.or(attribute.bool.map(Value::Bool))
        .or(attribute.int.map(Value::Int))
        .or_else(|| attribute.string.as_deref().map(Value::from))
        .or_else(|| version(attribute.version.as_deref()?))
}

/// The value of a version attribute; None if it is not a semantic version.
pub(crate) fn version(text: &str) -> Option<Value> {
    Semver::parse(text).map(|version| Value::Semver(version.into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    #[test]
    fn selectors_access_attributes_by_domain() {
        let device = json!({"name": "d", "capacity": {"memory": {"value": "8Gi"}}, "attributes": {
            "model": {"string": "big"}, "firmware": {"version": "1.10.0"},
            "b.io/numa": {"int": 1}, "b.io/fast": {"bool": true}}});
        let input = Input::of("a.io", &from_value(device).unwrap());
        for (expression, expected) in [
            ("device.driver == 'a.io' && !device.allowMultipleAllocations", Ok(true)),
            ("device.attributes['a.io'].model == 'small'", Ok(false)),
            ("cel.bind(b, device.attributes['b.io'], b.fast && b.numa == 1)", Ok(true)),
            ("device.attributes['a.io'].firmware.isGreaterThan(semver('1.9.0'))", Ok(true)),
            ("device.capacity['a.io'].memory.compareTo(quantity('8192Mi')) == 0", Ok(true)),
            ("has(device.attributes['c.io'].model) || 'x' in device.capacity['c.io']", Ok(false)),
            ("device.attributes['c.io'].?fast.orValue(true)", Ok(true)),
            ("device.attributes['c.io'].fast", Err("no such key: fast")),
            ("device.attributes['a.io']['fast']", Err("no such key: fast")),
            ("device.attributes['b.io'].numa", Err("the result is of type int, not bool")),
        ] {
            let selector = Selector::compile(expression).unwrap();
            let found = selector.matches(&input, &mut Budget::new(1000));
            assert_eq!(found, expected.map_err(EvalError::from), "{expression}");
        }
    }
}
