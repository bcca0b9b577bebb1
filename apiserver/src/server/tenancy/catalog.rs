//! A namespace's catalog of images. The tenant sees it as a ConfigMap that has the format of the cluster's catalog.

use super::{Tenant, agent};
use crate::context::Cx;
use crate::http::body::{self, RequestBody};
use crate::rest;
use http::Method;
use http_body_util::{BodyExt, Empty};
use k8s_openapi::api::core::v1::ConfigMap;
use rkube_api::extensions::images::{CONFIG_MAP, Catalog, Catalogs, Entry, check_tag};
use rkube_api::{ApiError, Reason, object};
use rkube_store::Key;
use serde::Serialize;
use serde_json::{Value, json};

const CONFIG_MAPS: (&str, &str, &str) = ("", "v1", "configmaps");
/// About 200 images with one name each.
const MAX_CATALOG_BYTES: usize = 80 << 10;
/// Half of the ConfigMap, so that tenants cannot prevent an administrator's builds.
const MAX_TOTAL_BYTES: usize = 512 << 10;

fn stored(tenant: &Tenant<'_>) -> Result<(Option<ConfigMap>, Catalogs), ApiError> {
    let map = super::read(&tenant.view, &Key::new("configmaps", CONFIG_MAP.0, CONFIG_MAP.1))?;
    let map: Option<ConfigMap> =
        map.map(serde_json::from_value).transpose().map_err(ApiError::internal)?;
    let catalogs = map.as_ref().map(Catalogs::read).transpose().map_err(ApiError::internal)?;
    Ok((map, catalogs.unwrap_or_default()))
}

fn version(map: Option<&ConfigMap>) -> Option<&String> {
    map?.metadata.resource_version.as_ref()
}

pub fn read(tenant: &Tenant<'_>) -> Result<Value, ApiError> {
    let (map, mut catalogs) = stored(tenant)?;
    let catalog = catalogs.namespaces.remove(tenant.namespace).unwrap_or_default();
    let visible = Catalog::edit(None, |empty| *empty = catalog).map_err(ApiError::internal)?;
    let mut visible = visible.unwrap_or_default();
    visible.metadata.resource_version = version(map.as_ref()).cloned();
    Ok(json!(visible))
}

pub async fn write(tenant: &Tenant<'_>, body: RequestBody) -> Result<Value, ApiError> {
    let sent: ConfigMap = serde_json::from_slice(&body::read(body).await?)
        .map_err(|error| ApiError::bad_request(format!("invalid ConfigMap: {error}")))?;
    let mut catalog = Catalog::read(&sent).map_err(ApiError::bad_request)?;
    if object::is_terminating(&tenant.namespace_object) {
        return Err(ApiError::forbidden("", "namespaces", tenant.namespace, "it is being deleted"));
    }
    let (map, mut catalogs) = stored(tenant)?;
    if version(Some(&sent)) != version(map.as_ref()) {
        return Err(modified());
    }
    let old = catalogs.namespaces.remove(tenant.namespace).unwrap_or_default();
    for name in catalog.names.keys() {
        if check_tag(name).map_err(ApiError::bad_request)? != *name {
            return Err(ApiError::bad_request(format!("the name {name:?} is not fully qualified")));
        }
    }
    for (digest, entry) in &mut catalog.images {
        let known = old.images.get(digest).or(catalogs.cluster.images.get(digest));
        let Entry { media_type, size, architecture, layer_bytes, .. } = match known {
            Some(known) => known.clone(),
            None => built_entry(tenant, digest, entry).await?,
        };
        *entry = Entry { media_type, size, architecture, layer_bytes, ..entry.clone() };
    }
    check_size(&old, &catalog, size(&catalogs.namespaces))?;
    let replace =
        |all: &mut Catalogs| drop(all.namespaces.insert(tenant.namespace.into(), catalog));
    if let Some(new) = Catalogs::edit(map.as_ref(), replace).map_err(ApiError::internal)? {
        store(tenant, &new).await?;
    }
    Ok(json!({}))
}

/// The entry of an image according to its first node, which responds only if the namespace has built it there.
async fn built_entry(
    tenant: &Tenant<'_>,
    digest: &str,
    claimed: &Entry,
) -> Result<Entry, ApiError> {
    let foreign = || {
        let why = format!("the image {digest} was not built in this namespace; build it again");
        ApiError::new(Reason::Forbidden, why)
    };
    let node = claimed.nodes.first().ok_or_else(foreign)?;
    let target = format!("{}/images/shared/{digest}", agent::prefix(tenant));
    let empty = Empty::new().map_err(Into::into).boxed_unsync();
    let response = agent::send(tenant, node, Method::GET, &target, empty).await?;
    if !response.status().is_success() {
        return Err(foreign());
    }
    let entry = body::read(response.into_body().map_err(Into::into).boxed_unsync()).await?;
    serde_json::from_slice(&entry).map_err(ApiError::internal)
}

fn size(value: &impl Serialize) -> usize {
    json!(value).to_string().len()
}

/// A catalog may always shrink, so that a tenant can prune it.
fn check_size(old: &Catalog, new: &Catalog, other_bytes: usize) -> Result<(), ApiError> {
    let bytes = size(new);
    let why = if bytes <= size(old) {
        return Ok(());
    } else if bytes > MAX_CATALOG_BYTES {
        "the namespace has too many images"
    } else if bytes + other_bytes > MAX_TOTAL_BYTES {
        "the cluster's namespaces together have too many images"
    } else {
        return Ok(());
    };
    Err(ApiError::new(Reason::Forbidden, format!("{why}; run `rkubectl builder prune --images`")))
}

fn modified() -> ApiError {
    ApiError::modified("", "configmaps", CONFIG_MAP.1)
}

/// Writes the ConfigMap as this server, unless it has changed since it was read.
async fn store(tenant: &Tenant<'_>, map: &ConfigMap) -> Result<(), ApiError> {
    let api = tenant.api;
    let kind = api.kind(CONFIG_MAPS)?;
    let mut cx = Cx::own(CONFIG_MAPS, CONFIG_MAP.0)?;
    let Some(version) = version(Some(map)) else {
        return rest::create_value(api, &cx, kind, json!(map), false, false).await.map(drop);
    };
    cx.info.name = CONFIG_MAP.1.into();
    let replace_data = |current: &Value| {
        if current["metadata"]["resourceVersion"] != *version {
            return Err(modified());
        }
        let mut new = current.clone();
        new["data"] = json!(map.data);
        Ok(new)
    };
    rest::change_main(api, &cx, kind, replace_data).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_catalog_can_shrink_but_not_grow() {
        let catalog = |count: usize| {
            let names = (0..count).map(|number| (format!("{number:0500}"), "0".repeat(500)));
            Catalog { names: names.collect(), ..Catalog::default() }
        };
        let is_accepted =
            |old, new, others| check_size(&catalog(old), &catalog(new), others).is_ok();
        assert!(is_accepted(0, 80, 0));
        assert!(!is_accepted(80, 90, 0));
        assert!(!is_accepted(0, 1, MAX_TOTAL_BYTES));
        assert!(is_accepted(100, 90, MAX_TOTAL_BYTES));
    }
}
