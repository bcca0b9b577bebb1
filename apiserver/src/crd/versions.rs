//! Converts custom objects between their storage version and the requested version.

use crate::crd::conversion;
use crate::object;
use crate::outbound::webhook_client::WebhookClient;
use jiff::Timestamp;
use rkube_api::ApiError;
use rkube_api::registry::Kind;
use rkube_api::schema::structural;
use rkube_store::{Event, EventKind, NewObject, Object};
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;

/// Converts stored objects to the version of `kind`, with defaults applied and unknown fields pruned. Objects of
/// built-in kinds are returned unchanged.
///
/// # Errors
///
/// 500 if an object cannot be converted.
pub async fn to_served(
    webhooks: &WebhookClient,
    kind: &Kind,
    objects: Vec<Arc<Object>>,
) -> Result<Vec<Arc<Object>>, ApiError> {
    let Some(custom) = &kind.custom else { return Ok(objects) };
    let desired_version = kind.api_version();
    let mut old = Vec::new();
    for (place, object) in objects.iter().enumerate() {
        let json = object.json();
        if !custom.is_current(&desired_version, &json, object.revision) {
            let value: Value = serde_json::from_slice(&json).map_err(|e| {
                ApiError::internal(format!("failed to decode {:?}: {e}", object.key))
            })?;
            old.push((place, value));
        }
    }
    let (places, values): (Vec<usize>, Vec<Value>) = old.into_iter().unzip();
    let converted = converted(webhooks, kind, values, &desired_version).await?;
    let mut objects = objects;
    for (place, mut value) in places.into_iter().zip(converted) {
        structural::prune(&custom.node, &mut value);
        kind.strategy.default(&mut value);
        let stored = &objects[place];
        let new = as_seen(kind, &value, stored)?;
        let key = stored.key.clone();
        let created = stored.created_revision;
        objects[place] = Arc::new(Object::place(key, &new, created, stored.revision));
    }
    Ok(objects)
}

fn as_seen(kind: &Kind, value: &Value, stored: &Object) -> Result<NewObject, ApiError> {
    let header = rkube_store::Header {
        fields: object::boxed(kind.strategy.selectable_values(value)),
        labels: object::labels(value),
        ..stored.header.clone()
    };
    NewObject::encode(value, header).map_err(ApiError::internal)
}

/// [`to_served`] for one object.
pub async fn to_served_one(
    webhooks: &WebhookClient,
    kind: &Kind,
    object: Arc<Object>,
) -> Result<Arc<Object>, ApiError> {
    if kind.custom.is_none() {
        return Ok(object);
    }
    let mut list = to_served(webhooks, kind, vec![object]).await?;
    list.pop().ok_or_else(|| ApiError::internal("conversion returned no object"))
}

/// [`to_served`] for the objects of watch events.
pub async fn to_served_events(
    webhooks: &WebhookClient,
    kind: &Kind,
    events: Vec<Arc<Event>>,
) -> Result<Vec<Arc<Event>>, ApiError> {
    if kind.custom.is_none() {
        return Ok(events);
    }
    let mut objects = Vec::with_capacity(2 * events.len());
    for event in &events {
        objects.push(Arc::clone(&event.object));
        objects.extend(event.previous.clone());
    }
    let seen = to_served(webhooks, kind, objects.clone()).await?;
    if seen.iter().zip(&objects).all(|(a, b)| Arc::ptr_eq(a, b)) {
        return Ok(events);
    }
    let mut seen = seen.into_iter();
    let mut out = Vec::with_capacity(events.len());
    for event in events {
        let object = seen.next().unwrap_or_else(|| Arc::clone(&event.object));
        let previous = event.previous.as_ref().and_then(|_| seen.next());
        out.push(Arc::new(match (event.kind, previous) {
            (EventKind::Delete, Some(previous)) => Event::delete(object, previous),
            (_, previous) => Event::put(object, previous),
        }));
    }
    Ok(out)
}

/// [`to_served`] for a decoded custom object in any version.
pub async fn to_served_value(
    webhooks: &WebhookClient,
    kind: &Kind,
    value: Value,
) -> Result<Value, ApiError> {
    let Some(custom) = &kind.custom else { return Ok(value) };
    let mut values = converted(webhooks, kind, vec![value], &kind.api_version()).await?;
    let mut value =
        values.pop().ok_or_else(|| ApiError::internal("conversion returned no object"))?;
    structural::prune(&custom.node, &mut value);
    kind.strategy.default(&mut value);
    Ok(value)
}

/// Converts an object to its storage version and encodes it. Its managed fields may be packed.
///
/// # Errors
///
/// 500 if it cannot be converted or encoded.
pub async fn for_store(
    webhooks: &WebhookClient,
    kind: &Kind,
    value: &Value,
    now: Timestamp,
    event_ttl: Duration,
) -> Result<NewObject, ApiError> {
    let Some(custom) = kind.custom.as_ref().filter(|c| c.stored_as != kind.api_version()) else {
        return object::encode(kind, value, now, event_ttl);
    };
    let stored = converted(webhooks, kind, vec![value.clone()], &custom.stored_as).await?;
    object::encode(kind, stored.first().unwrap_or(value), now, event_ttl)
}

/// Converts objects to the API version `wanted`.
async fn converted(
    webhooks: &WebhookClient,
    kind: &Kind,
    mut values: Vec<Value>,
    wanted: &str,
) -> Result<Vec<Value>, ApiError> {
    let needs_webhook = values.iter().any(|value| value["apiVersion"] != wanted);
    let webhook = match &kind.custom {
        Some(custom) if needs_webhook => conversion::webhook(webhooks, custom),
        _ => None,
    };
    let Some(webhook) = webhook else {
        for value in &mut values {
            value["apiVersion"] = wanted.into();
        }
        return Ok(values);
    };
    let others = values.iter_mut().filter(|v| v["apiVersion"] != wanted);
    conversion::convert(webhooks, webhook, others.collect(), wanted).await?;
    Ok(values)
}
