//! The routes that a tenant may use. Everything else of an agent's API stays out of reach.

use http::Method;

#[derive(Debug, Eq, PartialEq)]
pub enum Route<'a> {
    Nodes,
    ReadCatalog,
    WriteCatalog,
    DirectoryClass,
    Network {
        project: &'a str,
        name: &'a str,
    },
    /// A request that is forwarded to a node's agent.
    Agent {
        node: &'a str,
        subject: Subject<'a>,
        path: &'a [&'a str],
    },
}

/// What a request to an agent acts on.
#[derive(Debug, Eq, PartialEq)]
pub enum Subject<'a> {
    /// The agent's health.
    Agent,
    /// The images and the build cache of the namespace.
    Images,
    /// A build pod of the namespace.
    BuildPod(&'a str),
    /// A container of the namespace, and what is done to it.
    Container { pod: &'a str, container: &'a str, action: &'a str },
    /// A PersistentVolume, which may belong to any namespace.
    Volume(&'a str),
}

impl<'a> Route<'a> {
    /// Parses the path segments that follow `namespace`.
    pub fn parse(method: &Method, namespace: &str, path: &'a [&'a str]) -> Option<Self> {
        match (method.as_str(), path) {
            ("GET", ["nodes"]) => Some(Route::Nodes),
            ("GET", ["catalog"]) => Some(Route::ReadCatalog),
            ("PUT", ["catalog"]) => Some(Route::WriteCatalog),
            ("POST", ["directory-class"]) => Some(Route::DirectoryClass),
            ("GET", ["projects", project, "networks", name]) => {
                Some(Route::Network { project, name })
            }
            (method, ["nodes", node, path @ ..]) => {
                Some(Route::Agent { node, subject: subject(method, namespace, path)?, path })
            }
            _ => None,
        }
    }
}

fn subject<'a>(method: &str, namespace: &str, path: &[&'a str]) -> Option<Subject<'a>> {
    let container = |named: &str, pod, container, action| {
        (named == namespace).then_some(Subject::Container { pod, container, action })
    };
    match (method, path) {
        ("GET", ["livez"]) => Some(Subject::Agent),
        ("POST", ["build", "files" | "export"] | ["images", "resolve" | "save"])
        | ("GET", ["images"])
        | ("GET" | "DELETE", ["build", "cache"])
        | ("GET" | "PUT", ["images", "shared", _]) => Some(Subject::Images),
        ("POST", ["pods", pod, "build"] | ["pods", pod, "images", "push"]) => {
            Some(Subject::BuildPod(pod))
        }
        ("GET", ["processes", named, pod, name]) => container(named, *pod, *name, "top"),
        ("POST", ["processes", named, pod, name, "signal"]) => container(named, pod, name, "kill"),
        ("POST", ["files", "containers", named, pod, name]) => container(named, pod, name, "sync"),
        ("POST", ["files", "containers", named, pod, name, "archive"]) => {
            container(named, pod, name, "cp")
        }
        ("POST", ["restart", named, pod, name]) => container(named, pod, name, "restart"),
        ("GET" | "POST", ["files", "volumes", volume])
        | ("GET", ["files", "volumes", volume, "time"])
        | ("POST", ["files", "volumes", volume, "changes"]) => Some(Subject::Volume(volume)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_served(request: &str) -> bool {
        let (method, path) = request.split_once(' ').unwrap();
        let segments = Vec::from_iter(["nodes", "n"].into_iter().chain(path.split('/')));
        Route::parse(&method.parse().unwrap(), "own", &segments).is_some()
    }

    #[test]
    fn only_the_listed_routes_of_an_agent_are_served_and_only_for_the_own_namespace() {
        for request in ["POST pods/p/build", "GET processes/own/p/c", "POST restart/own/p/c"] {
            assert!(is_served(request), "{request}");
        }
        for request in [
            "POST build",
            "POST images",
            "DELETE images",
            "POST images/push",
            "DELETE images/tags",
            "GET images/shared/digest/blob",
            "GET files/identity",
            "GET pods",
            "GET logs/syslog",
            "POST exec/own/p/c",
            "POST processes/own/p/c/exec",
            "GET processes/other/p/c",
            "POST processes/other/p/c/signal",
            "POST files/containers/other/p/c",
            "POST files/containers/other/p/c/archive",
            "POST restart/other/p/c",
        ] {
            assert!(!is_served(request), "{request}");
        }
    }
}
