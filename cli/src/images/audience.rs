//! Decides which catalogs get an administrator's images, and in which of them an administrator finds names.
//!
//! An administrator has one collection of images, as on a Docker host. It includes the builds of all namespaces except the
//! confined ones, whose users must not decide what the administrator runs.

use super::catalog;
use crate::client::query;
use crate::context::Context;
use crate::error::Result;
use crate::scope::Scope;
use rkube_api::extensions::images::{Catalogs, Search, names_registry};
use rkube_api::kinds::NAMESPACE;
use rkube_api::object::name;
use rkube_api::pod_security::{ENFORCE, Level};

/// Whose pods may use an administrator's image. That of a tenant is always private to the namespace.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum Audience {
    /// Those of all namespaces, unless its name would replace the image of a registry for them.
    #[default]
    ByName,
    /// Those of the context's namespace.
    Namespace,
    Cluster,
}

/// The namespaces of an administrator's command.
#[derive(Clone, Debug, Default)]
pub struct Namespaces {
    pub(super) own: String,
    /// That of commands without `--namespace`.
    home: String,
    is_own_confined: bool,
    pub(super) search: Search,
}

impl Namespaces {
    /// Empty for a tenant.
    pub(super) async fn of(ctx: &Context) -> Result<&Self> {
        ctx.image_namespaces.get_or_try_init(|| Self::find(ctx)).await
    }

    async fn find(ctx: &Context) -> Result<Self> {
        if Scope::of(ctx).await? != Scope::Cluster {
            return Ok(Self::default());
        }
        let own = ctx.namespace().await?;
        let home = Some(ctx.kubeconfig().await?.choose(&ctx.flags)?.namespace)
            .filter(|name| !name.is_empty());
        let home = home.unwrap_or("default".into());
        let selector = format!("{ENFORCE},{ENFORCE}!={}", Level::Privileged);
        let path = NAMESPACE.collection("") + &query(&[("labelSelector", selector)]);
        let (confined, stored) =
            match futures::try_join!(ctx.http().await?.get(&path), catalog::read(ctx)) {
                // No namespace is then known to be safe.
                Err(error) if error.is_forbidden() => {
                    let search = Search { preferred: vec![own.clone()], lenders: Vec::new() };
                    return Ok(Namespaces { own, home, is_own_confined: true, search });
                }
                read => read?,
            };
        let confined = NAMESPACE.items(confined);
        let is_confined =
            |namespace: &String| confined.iter().any(|object| name(object) == namespace);
        let mut preferred = vec![own.clone()];
        if home != own && !is_confined(&home) {
            preferred.push(home.clone());
        }
        let all = catalog::stored_catalogs(stored.as_ref())?.namespaces.into_keys();
        let lenders = all
            .filter(|namespace| !is_confined(namespace) && !preferred.contains(namespace))
            .collect();
        Ok(Namespaces {
            is_own_confined: is_confined(&own),
            own,
            home,
            search: Search { preferred, lenders },
        })
    }

    /// The namespaces whose builds only administrators have made.
    pub(super) fn trusted(&self) -> Search {
        let mut search = self.search.clone();
        search.preferred.retain(|namespace| !(self.is_own_confined && *namespace == self.own));
        search
    }

    /// The namespace whose catalog gets a name, or an image without one; `None` for that of the cluster.
    pub(super) fn owner(
        &self,
        audience: Audience,
        name: Option<&str>,
        catalogs: &Catalogs,
    ) -> Option<&str> {
        let is_of_registry = name.is_some_and(names_registry);
        // Other namespaces may use such a name, and would never get another build.
        let earlier = name.and_then(|name| catalogs.cluster.find(name));
        let stays_shared =
            !is_of_registry && earlier.is_some_and(|(_, entry)| entry.built.is_some());
        let owner = match audience {
            Audience::ByName if is_of_registry => &self.home,
            Audience::Namespace if !stays_shared => &self.own,
            _ => return None,
        };
        (!owner.is_empty()).then_some(owner)
    }
}

/// The query with which a request to an agent finds the user's images.
pub(super) async fn search_query(ctx: &Context) -> Result<String> {
    Ok(Namespaces::of(ctx).await?.search.query())
}

/// The same for the base images of a build. A tenant's image must not get an administrator's build secrets.
pub(crate) async fn build_query(ctx: &Context) -> Result<String> {
    Ok(Namespaces::of(ctx).await?.trusted().query())
}
