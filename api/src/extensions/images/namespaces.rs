//! The catalogs of namespaces, which share the ConfigMap of the cluster's catalog.
//!
//! They have a key of their own. An earlier release neither reads nor drops that key, whereas it would drop an owner in
//! the cluster's catalog, and thereby offer the image to everybody.

use super::catalog::{Catalog, Entry, InvalidCatalog, invalid, with_data};
use super::name::{digest_of, names_registry};
use crate::uri::escape;
use k8s_openapi::api::core::v1::ConfigMap;
use std::collections::BTreeMap;

/// The key in the ConfigMap, which names the version of the format.
const KEY: &str = "namespaces.v1.json";

/// The catalog of the cluster, and those of namespaces.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Catalogs {
    pub cluster: Catalog,
    pub namespaces: BTreeMap<String, Catalog>,
}

/// An image in one of the catalogs.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct SharedImage {
    pub digest: String,
    pub entry: Entry,
    /// Whether it was found in the catalog of a namespace.
    pub is_private: bool,
}

/// The catalogs of namespaces in which an administrator finds images by name. It is the query of a request to an agent.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Search {
    /// They precede the cluster's catalog.
    pub preferred: Vec<String>,
    /// They follow the images that the node has pulled, and provide no name that has a registry's host.
    pub lenders: Vec<String>,
}

impl Search {
    /// `values` returns those of a query parameter.
    pub fn of_query(values: impl Fn(&str) -> Vec<String>) -> Self {
        Search { preferred: values("preferred"), lenders: values("lender") }
    }

    /// With its question mark, unless it is empty.
    pub fn query(&self) -> String {
        let preferred = self.preferred.iter().map(|name| format!("preferred={}", escape(name)));
        let lenders = self.lenders.iter().map(|name| format!("lender={}", escape(name)));
        let pairs = Vec::from_iter(preferred.chain(lenders));
        if pairs.is_empty() { String::new() } else { format!("?{}", pairs.join("&")) }
    }
}

impl Catalogs {
    /// Reads all catalogs from their ConfigMap.
    ///
    /// # Errors
    /// The content is malformed.
    pub fn read(map: &ConfigMap) -> Result<Self, InvalidCatalog> {
        let text = map.data.as_ref().and_then(|data| data.get(KEY)).map_or("{}", String::as_str);
        let namespaces: BTreeMap<String, Catalog> = serde_json::from_str(text).map_err(invalid)?;
        namespaces.values().try_for_each(Catalog::check)?;
        Ok(Self { cluster: Catalog::read(map)?, namespaces })
    }

    /// Like [`Catalog::edit`], for all catalogs.
    ///
    /// # Errors
    /// The content is malformed.
    pub fn edit(
        stored: Option<&ConfigMap>,
        change: impl FnOnce(&mut Self),
    ) -> Result<Option<ConfigMap>, InvalidCatalog> {
        let before = stored.map_or(Ok(Self::default()), Self::read)?;
        let mut after = before.clone();
        change(&mut after);
        after.namespaces.retain(|_, catalog| !catalog.images.is_empty());
        let edited = Catalog::edit(stored, |cluster| *cluster = after.cluster)?;
        if after.namespaces == before.namespaces {
            return Ok(edited);
        }
        let map = edited.or_else(|| stored.cloned()).unwrap_or_default();
        with_data(map, KEY, &after.namespaces).map(Some)
    }

    /// The image that a name means in a namespace, or else in the cluster.
    pub fn find(&self, namespace: Option<&str>, image: &str) -> Option<SharedImage> {
        let private = namespace.and_then(|name| self.namespaces.get(name)?.find(image));
        let (digest, entry) = private.or_else(|| self.cluster.find(image))?;
        let is_private = private.is_some();
        Some(SharedImage { digest: digest.clone(), entry: entry.clone(), is_private })
    }

    /// The image that a name means to an administrator. A digest may be in any catalog.
    pub fn find_preferred(&self, search: &Search, image: &str) -> Option<SharedImage> {
        let has_image = |name: &&String| {
            self.namespaces.get(*name).is_some_and(|catalog| catalog.find(image).is_some())
        };
        let first = match digest_of(image) {
            Some(_) => self.namespaces.keys().find(has_image),
            None => search.preferred.iter().find(has_image),
        };
        self.find(first.map(String::as_str), image)
    }

    /// The newest build that has a name in the catalog of a lender.
    pub fn borrow(&self, search: &Search, image: &str) -> Option<SharedImage> {
        if names_registry(image) {
            return None;
        }
        let found = search.lenders.iter().filter_map(|name| self.find(Some(name), image));
        found.max_by_key(|image| image.entry.built)
    }

    /// The catalog of a namespace, which is added if necessary, or else that of the cluster.
    pub fn entry(&mut self, namespace: Option<&str>) -> &mut Catalog {
        match namespace {
            Some(name) => self.namespaces.entry(name.into()).or_default(),
            None => &mut self.cluster,
        }
    }

    /// Each catalog with its namespace; first that of the cluster.
    pub fn iter(&self) -> impl Iterator<Item = (Option<&str>, &Catalog)> {
        let namespaces = self.namespaces.iter().map(|(name, catalog)| (Some(&**name), catalog));
        std::iter::once((None, &self.cluster)).chain(namespaces)
    }

    /// The catalog of a namespace, or else that of the cluster.
    pub fn get_mut(&mut self, namespace: Option<&str>) -> Option<&mut Catalog> {
        match namespace {
            Some(name) => self.namespaces.get_mut(name),
            None => Some(&mut self.cluster),
        }
    }

    /// The images of all catalogs, which nodes and backups must keep, with only the cluster's names and builds.
    pub fn merged(&self) -> Catalog {
        let mut merged = self.cluster.clone();
        for (digest, entry) in self.namespaces.values().flat_map(|catalog| &catalog.images) {
            let known = merged.images.entry(digest.clone());
            let known = known.or_insert_with(|| Entry { built: None, ..entry.clone() });
            known.nodes.extend(entry.nodes.iter().cloned());
            known.unused_since = known.unused_since.and(entry.unused_since);
        }
        merged
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::extensions::images::{copy_name, qualified};

    fn digest(digit: &str) -> String {
        format!("sha256:{}", digit.repeat(64))
    }

    /// The name `app` means the image 1 in the cluster, and the image 2 in the namespace `a`.
    fn stored() -> ConfigMap {
        let names = [qualified("app")];
        let publish = |catalogs: &mut Catalogs| {
            catalogs.cluster.publish(&digest("1"), &Entry::default(), &names);
            let private = catalogs.namespaces.entry("a".into()).or_default();
            private.publish(&digest("2"), &Entry::default(), &names);
        };
        Catalogs::edit(None, publish).unwrap().unwrap()
    }

    #[test]
    fn namespace_finds_its_own_images_and_those_of_the_cluster() {
        let catalogs = Catalogs::read(&stored()).unwrap();
        let found = |namespace, image: &str| catalogs.find(namespace, image).map(|i| i.digest);
        assert_eq!(found(Some("a"), "app"), Some(digest("2")));
        assert_eq!(found(Some("a"), &copy_name(&digest("1"))), Some(digest("1")));
        for outside in [Some("b"), None] {
            assert_eq!(found(outside, "app"), Some(digest("1")));
            assert_eq!(found(outside, &copy_name(&digest("2"))), None);
        }
        let merged = catalogs.merged();
        assert_eq!(merged.images.len(), 2);
        assert_eq!(merged.names, catalogs.cluster.names);
    }

    #[test]
    fn administrator_finds_any_digest_and_borrows_no_name_of_a_registry() {
        let mut catalogs = Catalogs::read(&stored()).unwrap();
        let names = [qualified("tool"), qualified("reg.x/tool")];
        catalogs.entry(Some("b")).publish(&digest("3"), &Entry::default(), &names);
        let search =
            Search { preferred: vec!["none".into(), "a".into()], lenders: vec!["b".into()] };
        let preferred =
            |search, image: &str| catalogs.find_preferred(search, image).map(|image| image.digest);
        assert_eq!(
            (preferred(&search, "app"), preferred(&search, "tool")),
            (Some(digest("2")), None)
        );
        let none = Search::default();
        assert_eq!(
            (preferred(&none, "app"), preferred(&none, &copy_name(&digest("3")))),
            (Some(digest("1")), Some(digest("3")))
        );
        assert_eq!(names.map(|name| catalogs.borrow(&search, &name).is_some()), [true, false]);
    }

    #[test]
    fn writer_of_only_the_clusters_catalog_keeps_the_others() {
        let edited = Catalog::edit(Some(&stored()), |cluster| cluster.remove(&digest("1")));
        let catalogs = Catalogs::read(&edited.unwrap().unwrap()).unwrap();
        assert_eq!(catalogs.cluster, Catalog::default());
        assert_eq!(catalogs.find(Some("a"), "app").unwrap().digest, digest("2"));
    }
}
