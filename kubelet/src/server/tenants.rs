//! `/namespaces/NAME/UID`: the routes for builds and images that the API server calls on behalf of a
//! [tenant](rkube_api::extensions::tenancy).

use super::handler::{Body, Shared, json, text};
use super::{build, sharing};
use crate::images::sharing::{Error, Result};
use crate::tenants::{BuildPod, Tenant};
use http::{Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use rkube_api::extensions::images::{PushRequest, SharedImage, copy_name};
use std::collections::BTreeMap;

pub async fn serve(
    shared: &Shared,
    tenant: &Tenant,
    path: &[&str],
    request: Request<Incoming>,
) -> Response<Body> {
    let response = route(shared, tenant, path, request).await;
    response.unwrap_or_else(|error| text(StatusCode::UNPROCESSABLE_ENTITY, error.0))
}

async fn route(
    shared: &Shared,
    tenant: &Tenant,
    path: &[&str],
    request: Request<Incoming>,
) -> Result<Response<Body>> {
    let context = &shared.context;
    let images = &context.images;
    Ok(match (request.method().clone(), path) {
        (Method::POST, ["pods", pod, "build"]) => {
            let pod = BuildPod::claim(context, tenant, pod).await?;
            build::start_in_pod(shared, pod, request.into_body()).await
        }
        (_, ["build", route]) => build::serve(shared, Some(tenant), &[route], request).await,
        (Method::POST, ["pods", pod, "images", "push"]) => {
            let pod = BuildPod::claim(context, tenant, pod).await?;
            let request: PushRequest = sharing::read(request).await?;
            visible_image(shared, tenant, &request.digest).await?;
            json(&sharing::push(shared, request, pod.egress.clone()).await?)
        }
        (Method::GET, ["images"]) => json(&sizes(shared, tenant).await?),
        (Method::POST, ["images", "resolve"]) => {
            let request = sharing::read(request).await?;
            json(&sharing::resolve(images, &tenant.viewer(), request).await?)
        }
        (Method::POST, ["images", "save"]) => {
            sharing::save(images, &tenant.viewer(), request).await?
        }
        (Method::GET, ["images", "shared", digest]) => {
            if !context.builds.tenants.has_built(tenant, digest) {
                visible_image(shared, tenant, digest).await?;
            }
            json(&images.sharing.measured_entry(&sharing::copy(images, digest).await?).await?)
        }
        (Method::PUT, ["images", "shared", digest]) => {
            let image = visible_image(shared, tenant, digest).await?;
            images.sharing.hold(&image.digest, &image.entry).await?;
            images.mark_changed();
            text(StatusCode::OK, "")
        }
        _ => text(StatusCode::NOT_FOUND, "404 page not found\n"),
    })
}

/// The shared names that the tenant can use, each with the size of the node's copy, or 0. Pulled images are left out,
/// because they may be those of other tenants.
async fn sizes(shared: &Shared, tenant: &Tenant) -> Result<BTreeMap<String, u64>> {
    let images = &shared.context.images;
    let catalogs = images.sharing.latest().await?;
    let mut digests = BTreeMap::from_iter(&catalogs.cluster.names);
    digests
        .extend(catalogs.namespaces.get(&tenant.namespace).into_iter().flat_map(|own| &own.names));
    let present = images.list().await?;
    let size = |(name, digest): (&String, &String)| {
        let copy = present.iter().find(|image| image.digests.contains(&copy_name(digest)));
        (name.clone(), copy.map_or(0, |image| image.size))
    };
    Ok(digests.into_iter().map(size).collect())
}

/// An image of the tenant's catalog or of the cluster's.
async fn visible_image(shared: &Shared, tenant: &Tenant, digest: &str) -> Result<SharedImage> {
    let sharing = &shared.context.images.sharing;
    let found = sharing.find_latest(Some(&tenant.namespace), &copy_name(digest)).await?;
    found.ok_or_else(|| Error(format!("no such image: {digest}")))
}
