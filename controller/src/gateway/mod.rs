//! The Gateway API, once it is installed: the class `rkube`, and the status of classes, Gateways and routes that the
//! nodes serve. What they serve is decided in [`rkube_api::gateway`].

mod conditions;
mod shell;
mod status;

pub(crate) use shell::start;
pub use status::View;

use jiff::Timestamp;
use rkube_api::gateway::{CLASS, Kind, Object, classes, gateways, list, routes};
use rkube_runtime::{Plan, Reconcile};
use serde_json::Value;
use std::sync::Arc;

/// What can be done.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Set these fields of these objects' statuses. One action, so that an object that can't be written holds up no
    /// other.
    Report(Vec<(Arc<Object>, Value)>),
    /// Make the class `rkube`.
    CreateClass,
}

/// The rule.
#[derive(Debug)]
pub struct Rule;

impl Reconcile for Rule {
    type View = View;
    type Action = Action;

    fn reconcile(&self, view: &View, now: Timestamp) -> Plan<Action> {
        let objects = &view.objects;
        let gateways = gateways(objects);
        let routes = routes(objects, &gateways);
        let of_classes = classes(objects).map(|(c, refusal)| (c, status::class(c, refusal, now)));
        let of_gateways = gateways.iter().enumerate().map(|(at, gateway)| {
            (&gateway.object, status::gateway(view, gateway, &status::attached(&routes, at), now))
        });
        let of_routes = routes.iter().map(|route| (&route.object, status::route(view, route, now)));
        let news = of_classes.chain(of_gateways).chain(of_routes).filter(|(o, s)| differs(o, s));
        let news: Vec<_> = news.map(|(object, status)| (object.clone(), status)).collect();
        let mut plan = Plan::none();
        if !news.is_empty() {
            plan.push(Action::Report(news));
        }
        if objects.get(Kind::GatewayClass, &(String::new(), CLASS.into())).is_none() {
            plan.push(Action::CreateClass);
        }
        plan
    }
}

/// All fields of these statuses are lists.
fn differs(object: &Object, status: &Value) -> bool {
    let mut fields = status.as_object().into_iter().flatten();
    fields.any(|(name, wanted)| list(&object.status[name]) != list(wanted))
}

#[cfg(test)]
mod tests;
