//! Compares the class and the size that a volume's `x-rkube` requests with its existing claim, which `up` never replaces.

use super::decide::reference;
use super::session::{Session, annotation};
use rkube_api::kinds;
use rkube_api::object::{name, text};
use rkube_api::quantity::Quantity;
use rkube_compose_planner::labels;
use rkube_kubectl_core::error::{Error, Result};
use serde_json::Value;

/// Rejects another class, because the user would rely on protection that does not exist.
pub async fn check(session: &Session<'_>, planned: &[Value], existing: &[Value]) -> Result<()> {
    for new in
        planned.iter().filter(|new| existing.iter().any(|old| reference(old) == reference(new)))
    {
        let Some(requested) = annotation(new, labels::REQUESTED) else { continue };
        let Some(old) = session.get(kinds::CLAIM, name(new)).await? else { continue };
        let (name, namespace) = (name(new), &session.namespace);
        let [has, wants] = [&old, new].map(|claim| text(&claim["spec"]["storageClassName"]));
        if has != wants {
            return Err(Error::msg(format!(
                "volume {name} has the class {has}, which cannot change to {wants}. To keep its data, stop the \
                 project, and run `rkubectl volume export -n {namespace} {name} >{name}.tar`. Then remove the project \
                 with `compose down`, delete the claim, run `compose up --no-start`, and import the archive"
            )));
        }
        let [has, wants] =
            [&old, new].map(|claim| text(&claim["spec"]["resources"]["requests"]["storage"]));
        if requested.contains("size") && Quantity::parse(has).ok() != Quantity::parse(wants).ok() {
            session.ctx.io.warn(&format!(
                "volume {name} keeps its size of {has}; to expand it, edit the request of pvc/{name} in the namespace {namespace}"
            ));
        }
    }
    Ok(())
}
