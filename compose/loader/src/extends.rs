//! Resolves `extends`, by which a service inherits from a service of the same or another file.

use crate::context::Context;
use crate::error::{Error, suggestion};
use crate::expand::{check_complete, expand};
use crate::merge::{apply_tags, merge};
use crate::paths::{self, Scope};
use crate::schema::SERVICE;
use crate::tree::{Node, Tag};
use crate::{Environment, interpolate, yaml};
use std::collections::HashMap;
use std::path::{Path, PathBuf};

/// The limit on the length of a chain of services that extend each other.
const MAX_CHAIN: usize = 100;

/// Replaces each service of an expanded document that has `extends` with the result of the merge.
pub fn apply(
    context: &mut Context,
    document: &mut Node,
    environment: &Environment,
) -> Result<(), Error> {
    let mut resolver = Resolver { context, environment, document, files: HashMap::new() };
    let mut resolved = Vec::new();
    for (name, service) in resolver.document.entries("services") {
        if service.get("extends").is_some() {
            resolved.push((name.to_owned(), resolver.resolve(name, service.clone())?));
        }
    }
    for (name, service) in resolved {
        document.section("services").insert(name, service);
    }
    Ok(())
}

struct Resolver<'a, 'b> {
    context: &'a mut Context<'b>,
    environment: &'a Environment,
    document: &'a Node,
    /// The interpolated documents of other files. Only the services that are extended need to be valid.
    files: HashMap<PathBuf, Vec<Node>>,
}

impl Resolver<'_, '_> {
    fn resolve(&mut self, name: &str, mut service: Node) -> Result<Node, Error> {
        let at = service.at.clone();
        let path = format!("services.{name}.extends");
        let mut file: Option<PathBuf> = None;
        let mut chain = vec![(None, name.to_owned())];
        let mut derived = Vec::new();
        while let Some(extends) = service.take("extends").filter(|e| e.tag != Some(Tag::Reset)) {
            check_complete(&extends, SERVICE.child("extends"), &path)?;
            file = extends.get("file").and_then(Node::as_str).map(PathBuf::from).or(file);
            let link = (file.clone(), extends.text("service").to_owned());
            if chain.contains(&link) {
                let names: Vec<_> = chain.iter().chain([&link]).map(|(_, n)| n.as_str()).collect();
                let message = format!("circular reference: {}", names.join(" -> "));
                return Err(extends.error(message).within(&path));
            }
            if chain.len() > MAX_CHAIN {
                let message = format!("more than {MAX_CHAIN} services extend each other");
                return Err(extends.error(message).within(&path));
            }
            let base =
                self.base(file.as_deref(), &link.1).map_err(|error| match error.location {
                    Some(_) => error,
                    None => error.or_at(&extends.at).within(&path),
                })?;
            chain.push(link);
            derived.push(std::mem::replace(&mut service, base));
        }
        for over in derived.into_iter().rev() {
            apply_tags(&mut service);
            service = merge(service, over, &SERVICE);
        }
        Ok(Node { at, ..service })
    }

    /// A copy of a service in expanded form.
    fn base(&mut self, file: Option<&Path>, name: &str) -> Result<Node, Error> {
        let documents = match file {
            Some(file) => {
                self.read(file)?;
                self.files[file].as_slice()
            }
            None => std::slice::from_ref(self.document),
        };
        let mut result = None;
        for service in documents.iter().filter_map(|document| document.find(&["services", name])) {
            self.context.charge(service.size())?;
            let mut service = service.clone();
            if let Some(file) = file {
                let scope = Scope { directory: paths::parent(file), environment: self.environment };
                service =
                    expand(self.context, scope, service, &SERVICE, &format!("services.{name}"))?;
            }
            result = Some(match result {
                Some(earlier) => merge(earlier, service, &SERVICE),
                None => service,
            });
        }
        result.ok_or_else(|| {
            let names = documents.iter().flat_map(|document| document.entries("services"));
            let hint = suggestion(name, names.map(|(name, _)| name));
            let place = file.map_or("this file".into(), |file| self.context.start_of(file).file);
            Error::new(format!("service {name:?} not found in {place}{hint}"))
        })
    }

    fn read(&mut self, file: &Path) -> Result<(), Error> {
        if !self.files.contains_key(file) {
            let mut documents = yaml::read(self.context, file)?;
            for document in &mut documents {
                interpolate::tree(self.context, document, "", self.environment)?;
            }
            self.files.insert(file.into(), documents);
        }
        Ok(())
    }
}
