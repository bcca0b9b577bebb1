//! What a plan may show to its user.
//!
//! The copy authorizes requests by its own roles, so that a plan fails where the apply would. But a plan can change
//! those roles, so a request must also meet one of these conditions:
//!
//! 1. The real cluster authorizes it now. Its response then shows what a real read or dry run would.
//! 2. It is confined to a namespace that the real cluster does not have.
//! 3. It creates an object, or names one that is absent or that the user created in the plan.
//!
//! Objects that controllers create in a real namespace meet only the first condition, because they are derived from
//! real ones. Conditions 2 and 3 matter only to a user who may `bind` or `escalate`, and could thus obtain the
//! permission for real. Such a user can infer that a name is taken, and read the status of their own new objects, such
//! as the usage of a quota.

use crate::authz::{self, Attributes, Authorizer};
use crate::core::Core;
use crate::http::request_info::RequestInfo;
use crate::identity::Identity;
use crate::object::key_of;
use crate::sandbox::Sandbox;
use crate::storage::Storage;
use rkube_api::ApiError;
use rkube_store::{Key, Object, Scope, View};
use rkube_wire::plan::PLANS;
use std::sync::Arc;

/// The group of join tokens.
const BOOTSTRAPPERS: &str = "system:bootstrappers";

/// Rejects the credentials of machines, which have no use for plans.
pub fn check_may_plan(user: &Identity) -> Result<(), ApiError> {
    if user.node_name().is_none() && !user.is_in(BOOTSTRAPPERS) {
        return Ok(());
    }
    let request = Attributes { verb: "post", path: PLANS, ..Attributes::default() };
    Err(authz::forbidden(user, &request, "nodes and join tokens cannot create plans"))
}

/// The permissions of a plan's user.
pub struct Access {
    user: Identity,
    real_authorizer: Authorizer,
    real_storage: Storage,
    sandbox: Arc<Sandbox>,
}

impl Access {
    pub fn new(real: &Core, user: Identity, sandbox: Arc<Sandbox>) -> Self {
        let real_authorizer = real.authorizer.clone();
        let real_storage = real.storage.clone();
        Access { user, real_authorizer, real_storage, sandbox }
    }

    pub fn user(&self) -> &Identity {
        &self.user
    }

    /// Whether this is the identity that created the plan. Extra attributes differ between the tokens of one user.
    pub fn is_owner(&self, other: &Identity) -> bool {
        let user = &self.user;
        (&user.user, &user.uid, &user.groups) == (&other.user, &other.uid, &other.groups)
    }

    /// Checks the conditions of this module. The copy authorizes the request afterwards.
    ///
    /// # Errors
    /// 403.
    pub fn check(&self, copy: &Core, info: &RequestInfo, selector: &str) -> Result<(), ApiError> {
        let request = Attributes::of(info, selector);
        if self.is_really_allowed(&request) || self.concerns_only_the_plan(copy, info) {
            return Ok(());
        }
        let why = copy.authorizer.decide(&self.user, &request).map_or_else(
            |why| why,
            |_| {
                "a permission that the plan grants applies only to the objects that it creates"
                    .into()
            },
        );
        Err(authz::forbidden(&self.user, &request, &why))
    }

    /// Whether a report may show this version of an object.
    pub fn may_read(&self, copy: &Core, object: &Object) -> bool {
        let Key { resource, namespace, name } = &object.key;
        let (resource, group) = resource.split_once('.').unwrap_or((resource, ""));
        let list = Attributes {
            is_resource: true,
            verb: "list",
            group,
            resource,
            namespace,
            ..Attributes::default()
        };
        // A request for a Namespace is authorized in that namespace.
        let namespace = if (group, resource) == ("", "namespaces") { name } else { namespace };
        let reads = [Attributes { verb: "get", namespace, name, ..list }, list];
        reads.iter().any(|read| self.is_really_allowed(read))
            || self.sandbox.is_created_by_user(object)
            || self.is_new_namespace(&object.key.namespace)
                && reads.iter().any(|read| copy.authorizer.decide(&self.user, read).is_ok())
    }

    fn is_really_allowed(&self, request: &Attributes<'_>) -> bool {
        // The roles of a recreated namespace grant no access to its predecessor in the copy.
        let creation = |view: &View| creation_of(view, request.namespace);
        let is_same = creation(self.sandbox.base()) == creation(&self.real_storage.view());
        let namespace = if is_same { request.namespace } else { "" };
        self.real_authorizer.decide(&self.user, &Attributes { namespace, ..*request }).is_ok()
    }

    /// Whether the real cluster has neither this namespace nor objects that its forced removal has left behind.
    fn is_new_namespace(&self, namespace: &str) -> bool {
        let base = self.sandbox.base();
        let has_objects = |resource: &str| {
            base.range(&Scope::namespace(resource, namespace), None).next().is_some()
        };
        !namespace.is_empty()
            && creation_of(base, namespace).is_none()
            && !base.resources().iter().any(|(resource, _)| has_objects(resource))
    }

    fn concerns_only_the_plan(&self, copy: &Core, info: &RequestInfo) -> bool {
        // Reviews and `bindings` have no kind. Their bodies can name anything.
        let name = (&*info.group, &*info.version, &*info.resource);
        let Some(kind) = copy.served.resource(&copy.storage, name) else { return false };
        if kind.namespaced && self.is_new_namespace(&info.namespace) {
            return true;
        }
        match info.verb {
            "create" if !info.named => true,
            "get" | "create" | "update" | "patch" | "delete" if info.named => {
                let object = copy.storage.view().get(&key_of(&kind, &info.namespace, &info.name));
                object.is_none_or(|object| self.sandbox.is_created_by_user(&object))
            }
            _ => false,
        }
    }
}

/// The revision at which a namespace was created, if it exists.
fn creation_of(view: &View, namespace: &str) -> Option<u64> {
    view.get(&Key::new("namespaces", "", namespace)).map(|object| object.created_revision)
}
