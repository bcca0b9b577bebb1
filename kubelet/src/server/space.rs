//! Reports what occupies the node's disks, and removes what is expendable: see [`rkube_wire::space`].

use super::handler::{Body, Query, Shared, json, text};
use crate::images::gc::remove_unused_images;
use crate::logs::deleted_logs::DeletedLogs;
use crate::space::report;
use http::{Response, StatusCode};
use rkube_wire::space::IMAGES_PARAMETER;

fn failed(error: &anyhow::Error) -> Response<Body> {
    text(StatusCode::INTERNAL_SERVER_ERROR, format!("{error:#}"))
}

pub async fn report(shared: &Shared) -> Response<Body> {
    report::measure(&shared.context).await.map_or_else(|error| failed(&error), |disks| json(&disks))
}

pub async fn prune(shared: &Shared, query: &Query) -> Response<Body> {
    let context = &shared.context;
    let removal = async {
        let logs = DeletedLogs::new(&context.config);
        tokio::task::spawn_blocking(move || logs.clear()).await?;
        context.builds.builder.prune(None, 0).await?;
        if query.flag(IMAGES_PARAMETER) {
            remove_unused_images(context).await?;
        }
        anyhow::Ok(())
    };
    removal.await.map_or_else(|error| failed(&error), |()| text(StatusCode::OK, ""))
}
