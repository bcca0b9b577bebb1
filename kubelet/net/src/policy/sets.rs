//! The address sets that the rules reference. Policies that select the same pods share a set.

use super::known::{Known, in_namespace};
use super::objects::{Labels, Namespaces, Pod, Selector};
use super::table::{Element, Elements, Set};
use crate::nft::Protocol;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

/// Identifies a set by its contents.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Key {
    /// The addresses of these pods.
    Pods(Selector),
    /// The address and port number of each pod that has this named port.
    Port(Protocol, String),
    /// The source addresses of the Ingress proxies.
    Proxies,
}

/// The sets in use, kept up to date with pods and namespaces.
#[derive(Debug, Default)]
pub struct Sets {
    all: HashMap<Key, Members>,
    /// The number of sets created so far.
    created: u32,
}

#[derive(Debug)]
struct Members {
    number: u32,
    elements: Arc<Elements>,
}

/// The name of the set with this number.
pub fn name_of(set: u32) -> String {
    format!("set-{set}")
}

impl Sets {
    /// Returns the number of a set, creating and populating the set if it is new.
    pub fn number(&mut self, key: Key, known: &Known) -> u32 {
        if let Some(members) = self.all.get(&key) {
            return members.number;
        }
        self.created += 1;
        let elements = Arc::new(fill(&key, known));
        self.all.insert(key, Members { number: self.created, elements });
        self.created
    }

    /// Drops all sets except these.
    pub fn keep(&mut self, used: &BTreeSet<u32>) {
        self.all.retain(|_, members| used.contains(&members.number));
    }

    /// Updates the sets after a pod changed in a namespace with these labels.
    pub fn change_pod(
        &mut self,
        namespace: &str,
        labels: Option<&Labels>,
        old: Option<&Pod>,
        new: Option<&Pod>,
    ) {
        for (key, members) in &mut self.all {
            let of = |pod: Option<&Pod>| {
                pod.map(|pod| elements(key, namespace, labels, pod)).unwrap_or_default()
            };
            members.change(&of(old), &of(new));
        }
    }

    /// Updates the sets after a namespace's labels have changed. `pods` are all pods of the cluster.
    pub fn change_namespace(
        &mut self,
        name: &str,
        old: Option<&Labels>,
        new: Option<&Labels>,
        pods: &BTreeMap<(String, String), Pod>,
    ) {
        for (key, members) in &mut self.all {
            let is_meant =
                |labels| matches!(key, Key::Pods(s) if s.namespaces.matches(name, labels));
            if is_meant(old) == is_meant(new) {
                continue;
            }
            for (_, pod) in in_namespace(pods, name) {
                members.change(&elements(key, name, old, pod), &elements(key, name, new, pod));
            }
        }
    }

    /// Refills the set of the proxies, if it is in use.
    pub fn change_proxies(&mut self, known: &Known) {
        if let Some(members) = self.all.get_mut(&Key::Proxies) {
            members.elements = Arc::new(fill(&Key::Proxies, known));
        }
    }

    /// The sets by their names in the nftables table.
    pub fn table(&self) -> BTreeMap<String, Set> {
        let set = |(key, members): (&Key, &Members)| {
            let has_ports = matches!(key, Key::Port(..));
            (name_of(members.number), Set { has_ports, elements: members.elements.clone() })
        };
        self.all.iter().map(set).collect()
    }
}

impl Members {
    fn change(&mut self, before: &[Element], after: &[Element]) {
        if before == after {
            return;
        }
        let elements = Arc::make_mut(&mut self.elements);
        for element in before {
            match elements.get_mut(element) {
                Some(count) if *count > 1 => *count -= 1,
                _ => drop(elements.remove(element)),
            }
        }
        after.iter().for_each(|element| *elements.entry(*element).or_default() += 1);
    }
}

/// The elements that one pod contributes to a set.
fn elements(key: &Key, namespace: &str, labels: Option<&Labels>, pod: &Pod) -> Vec<Element> {
    match key {
        Key::Pods(selector) if selector.matches(namespace, labels, &pod.labels) => {
            pod.ips.iter().map(|ip| (*ip, None)).collect()
        }
        Key::Pods(_) | Key::Proxies => Vec::new(),
        Key::Port(protocol, name) => {
            let named = pod.ports.iter().filter(|(p, n, _)| p == protocol && n == name);
            let of_port = |port: u16| pod.ips.iter().map(move |ip| (*ip, Some(port)));
            named.flat_map(|(_, _, port)| of_port(*port)).collect()
        }
    }
}

/// The elements that all pods contribute to a set.
fn fill(key: &Key, known: &Known) -> Elements {
    let mut all = Elements::new();
    let mut add = |namespace: &str, pod: &Pod| {
        for element in elements(key, namespace, known.namespaces.get(namespace), pod) {
            *all.entry(element).or_default() += 1;
        }
    };
    match key {
        Key::Pods(Selector { namespaces: Namespaces::Own(own), .. }) => {
            in_namespace(&known.pods, own).for_each(|(_, pod)| add(own, pod));
        }
        Key::Pods(selector) => {
            let meant = known.namespaces.iter();
            for (name, _) in
                meant.filter(|(name, labels)| selector.namespaces.matches(name, Some(labels)))
            {
                in_namespace(&known.pods, name).for_each(|(_, pod)| add(name, pod));
            }
        }
        Key::Port(..) => known.pods.iter().for_each(|(name, pod)| add(&name.0, pod)),
        Key::Proxies => all.extend(known.proxies.iter().map(|ip| ((*ip, None), 1))),
    }
    all
}
