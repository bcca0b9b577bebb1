//! Maps from resource name to quantity, such as `requests` and `limits`.

use crate::quantity::Quantity;
use serde_json::Value;
use std::collections::BTreeMap;

/// Quantities by resource name.
pub type Amounts = BTreeMap<String, Quantity>;

/// Parses the quantities of a JSON object, skipping invalid ones.
pub fn amounts(map: &Value) -> Amounts {
    let entries = map.as_object().into_iter().flatten();
    entries.filter_map(|(k, v)| Some((k.clone(), Quantity::from_value(v).ok()?))).collect()
}

/// Adds `more` to `to`.
pub fn add(to: &mut Amounts, more: &Amounts) {
    for (name, amount) in more {
        let sum = to.get(name).copied().unwrap_or(Quantity::ZERO) + *amount;
        to.insert(name.clone(), sum);
    }
}

/// Sums the resources that every map contains. A resource missing from any map is omitted as unknown.
pub fn sum(all: impl Iterator<Item = Amounts>) -> Amounts {
    let mut sum: Option<Amounts> = None;
    for amounts in all {
        sum = Some(match sum {
            None => amounts,
            Some(before) => before
                .into_iter()
                .filter_map(|(name, amount)| Some((name.clone(), amount + *amounts.get(&name)?)))
                .collect(),
        });
    }
    sum.unwrap_or_default()
}

/// The largest binary unit that `bytes` reaches: its prefix, such as `Gi`, and its size. `None` below 1 KiB.
pub fn binary_unit(bytes: i64) -> Option<(&'static str, i64)> {
    let units =
        ["Ki", "Mi", "Gi", "Ti", "Pi", "Ei"].into_iter().zip((1..=6).map(|n| 1 << (10 * n)));
    units.take_while(|(_, size)| bytes >= *size).last()
}

/// `bytes` in its [`binary_unit`], rounded down to one decimal: `("3.2", "Gi")`.
pub fn in_binary_unit(bytes: i64) -> Option<(String, &'static str)> {
    let (prefix, size) = binary_unit(bytes)?;
    let tenths = i128::from(bytes) * 10 / i128::from(size);
    match (tenths / 10, tenths % 10) {
        (whole, 0) => Some((whole.to_string(), prefix)),
        (whole, tenth) => Some((format!("{whole}.{tenth}"), prefix)),
    }
}
