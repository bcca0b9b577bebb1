//! The Gateway API controller, active once the CRDs are installed: creates the GatewayClass `rkube` and writes the
//! status of the classes, Gateways and routes that the nodes serve. [`rkube_api::gateway`] decides what they serve.

mod conditions;
mod controller;
mod status;

pub(crate) use controller::start;
pub use status::View;

use jiff::Timestamp;
use rkube_api::gateway::{CLASS, Kind, Object, classes, gateways, routes};
use rkube_api::object::list;
use rkube_runtime::{Plan, Reconcile};
use serde_json::Value;
use std::sync::Arc;

#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Patch the statuses of these objects. A single action, so that one failed write does not block the others.
    Report(Vec<(Arc<Object>, Value)>),
    /// Create the GatewayClass `rkube`.
    CreateClass,
}

#[derive(Debug)]
pub struct Reconciler;

impl Reconcile for Reconciler {
    type View = View;
    type Action = Action;

    fn reconcile(&self, view: &View, now: Timestamp) -> Plan<Action> {
        let objects = &view.objects;
        let gateways = gateways(objects);
        let routes = routes(objects, &gateways);
        let of_classes =
            classes(objects).map(|(c, rejection)| (c, status::class(c, rejection, now)));
        let of_gateways = gateways.iter().enumerate().map(|(at, gateway)| {
            (&gateway.object, status::gateway(view, gateway, &status::attached(&routes, at), now))
        });
        let of_routes = routes.iter().map(|route| (&route.object, status::route(view, route, now)));
        let changed = of_classes.chain(of_gateways).chain(of_routes).filter(|(o, s)| differs(o, s));
        let changed: Vec<_> = changed.map(|(object, status)| (object.clone(), status)).collect();
        let mut plan = Plan::none();
        if !changed.is_empty() {
            plan.push(Action::Report(changed));
        }
        if objects.get(Kind::GatewayClass, &(String::new(), CLASS.into())).is_none() {
            plan.push(Action::CreateClass);
        }
        plan
    }
}

/// Whether `status` differs from the object's status. All fields of these statuses are lists.
fn differs(object: &Object, status: &Value) -> bool {
    let mut fields = status.as_object().into_iter().flatten();
    fields.any(|(name, wanted)| list(&object.status[name]) != list(wanted))
}

#[cfg(test)]
mod tests;
