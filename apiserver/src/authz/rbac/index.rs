//! An index from subjects to their RBAC rules.
//!
//! The index is rebuilt when the store's marks show that a role or binding was written. Unchanged objects are not
//! parsed again. A request only looks up its user and groups.

use super::{RESOURCES, Rule};
use crate::authz::Attributes;
use crate::identity::Identity;
use parking_lot::Mutex;
use rkube_api::ApiError;
use rkube_api::object::list;
use rkube_api::registry::rbac::RBAC;
use rkube_store::{Key, Mark, Object, Scope, View};
use serde_json::Value;
use std::collections::HashMap;
use std::sync::Arc;

/// A parsed RoleBinding or ClusterRoleBinding.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Binding {
    /// For example `ClusterRoleBinding "x" of ClusterRole "y"`.
    description: String,
    role: RoleRef,
    subjects: Vec<(Subject, String)>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct RoleRef {
    kind: String,
    name: String,
}

/// A subject of a binding. A service account is represented by the user that it authenticates as.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Subject {
    User(String),
    Group(String),
}

enum Parsed {
    Role(Arc<[Rule]>),
    Binding(Binding),
}

type ParsedObjects = HashMap<Key, (u64, Arc<Parsed>)>;
/// A binding and the index of the matching subject in it.
type BoundSubject = (Arc<Parsed>, usize);

/// The rules of all subjects at one state of the roles and bindings.
#[derive(Default)]
pub struct Index {
    marks: [Mark; 4],
    objects: ParsedObjects,
    /// The bindings by namespace (empty for cluster-wide ones) and subject.
    bindings: HashMap<String, HashMap<Subject, Vec<BoundSubject>>>,
}

/// Caches the index of the latest state.
#[derive(Default)]
pub struct IndexCache {
    latest: Mutex<Arc<Index>>,
}

impl IndexCache {
    /// The index for a view. Reuses the cached index if no role or binding was written since.
    pub fn index(&self, view: &View) -> Arc<Index> {
        let marks = RESOURCES.map(|resource| view.mark(resource));
        let mut latest = self.latest.lock();
        if !latest.marks.iter().zip(&marks).all(|(a, b)| a.is_same(b)) {
            *latest = Arc::new(Index::build(view, marks, &latest.objects));
        }
        Arc::clone(&latest)
    }
}

impl Index {
    fn build(view: &View, marks: [Mark; 4], before: &ParsedObjects) -> Self {
        let mut index = Index { marks, ..Index::default() };
        for resource in RESOURCES {
            for object in view.range(&Scope::all(resource), None) {
                let known = before.get(&object.key).filter(|(at, _)| *at == object.revision);
                let parsed = known.map(|(_, p)| Arc::clone(p)).unwrap_or_else(|| parse(&object));
                index.bind(&object.key.namespace, &parsed);
                index.objects.insert(object.key.clone(), (object.revision, parsed));
            }
        }
        index
    }

    fn bind(&mut self, namespace: &str, parsed: &Arc<Parsed>) {
        let Parsed::Binding(binding) = &**parsed else { return };
        let held = self.bindings.entry(namespace.to_owned()).or_default();
        for (place, (subject, _)) in binding.subjects.iter().enumerate() {
            held.entry(subject.clone()).or_default().push((Arc::clone(parsed), place));
        }
    }

    /// Returns the rules of the role that a binding in `namespace` refers to.
    fn role(&self, namespace: &str, role: &RoleRef) -> Result<&Arc<[Rule]>, ApiError> {
        let (resource, namespace, word) = match role.kind.as_str() {
            "Role" => (RESOURCES[0], namespace, "role"),
            _ => (RESOURCES[1], "", "clusterrole"),
        };
        match self.objects.get(&Key::new(resource, namespace, &role.name)).map(|(_, p)| &**p) {
            Some(Parsed::Role(rules)) => Ok(rules),
            _ => Err(ApiError::not_found(RBAC, word, &role.name)),
        }
    }

    /// The rules of the role that a binding's `roleRef` names.
    ///
    /// # Errors
    ///
    /// 404 if the role does not exist.
    pub fn rules_of_role(&self, namespace: &str, role: &Value) -> Result<Arc<[Rule]>, ApiError> {
        self.role(namespace, &RoleRef::parse(role)).cloned()
    }

    /// The bindings that apply to a user, cluster-wide and then in the namespace. Each comes with a description of the
    /// matching subject and its namespace.
    fn bindings<'a>(
        &'a self,
        identity: &'a Identity,
        namespace: &'a str,
    ) -> impl Iterator<Item = (&'a Binding, &'a str, &'a str)> {
        let user = Subject::User(identity.user.clone());
        let groups = identity.groups.iter().map(|g| Subject::Group(g.clone()));
        let subjects: Vec<Subject> = std::iter::once(user).chain(groups).collect();
        let places = std::iter::once("").chain(Some(namespace).filter(|n| !n.is_empty()));
        places.flat_map(move |place| {
            let here = self.bindings.get(place);
            let held: Vec<&BoundSubject> =
                subjects.iter().filter_map(|subject| here?.get(subject)).flatten().collect();
            held.into_iter().filter_map(move |(parsed, at)| match &**parsed {
                Parsed::Binding(binding) => {
                    Some((binding, binding.subjects[*at].1.as_str(), place))
                }
                Parsed::Role(_) => None,
            })
        })
    }

    /// Authorizes a request.
    ///
    /// # Errors
    ///
    /// The roles that could not be resolved, or an empty string if simply no rule matches.
    pub fn authorize(
        &self,
        identity: &Identity,
        request: &Attributes<'_>,
    ) -> Result<String, String> {
        let mut errors: Vec<String> = Vec::new();
        for (binding, subject, place) in self.bindings(identity, request.namespace) {
            match self.role(place, &binding.role) {
                Ok(rules) if rules.iter().any(|rule| rule.allows(request)) => {
                    return Ok(format!("RBAC: allowed by {} to {subject}", binding.description));
                }
                Ok(_) => {}
                Err(error) if errors.contains(&error.message) => {}
                Err(error) => errors.push(error.message),
            }
        }
        Err(match errors.as_slice() {
            [] => String::new(),
            [one] => format!("RBAC: {one}"),
            all => format!("RBAC: [{}]", all.join(", ")),
        })
    }

    /// All rules that a user holds in a namespace (cluster-wide if it is empty), and the errors for roles that could
    /// not be resolved.
    pub fn rules(&self, identity: &Identity, namespace: &str) -> (Vec<Rule>, Vec<String>) {
        let mut granted = Vec::new();
        let mut errors = Vec::new();
        for (binding, _, place) in self.bindings(identity, namespace) {
            match self.role(place, &binding.role) {
                Ok(rules) => granted.extend(rules.iter().cloned()),
                Err(error) => errors.push(error.message),
            }
        }
        (granted, errors)
    }
}

#[cfg(test)]
impl Index {
    /// Builds an index from these roles and bindings.
    pub fn of(objects: &[Value]) -> Self {
        let mut index = Index::default();
        for value in objects {
            let plural = format!("{}s", value["kind"].as_str().unwrap().to_lowercase());
            let text = |key| rkube_api::meta::metadata_str(value, key);
            let key = Key::new(&format!("{plural}.{RBAC}"), text("namespace"), text("name"));
            let parsed = Arc::new(parse_value(&key, value));
            index.bind(&key.namespace, &parsed);
            index.objects.insert(key, (0, parsed));
        }
        index
    }
}

impl RoleRef {
    fn parse(role: &Value) -> Self {
        let text = |key: &str| role[key].as_str().unwrap_or("").to_owned();
        RoleRef { kind: text("kind"), name: text("name") }
    }
}

fn parse(object: &Object) -> Arc<Parsed> {
    // Stored objects were validated when they were written.
    let value: Value = serde_json::from_slice(&object.json()).unwrap_or_default();
    Arc::new(parse_value(&object.key, &value))
}

fn parse_value(key: &Key, value: &Value) -> Parsed {
    if *key.resource == *RESOURCES[0] || *key.resource == *RESOURCES[1] {
        Parsed::Role(Rule::parse_all(value).into())
    } else {
        Parsed::Binding(binding(key, value))
    }
}

fn binding(key: &Key, value: &Value) -> Binding {
    let role = RoleRef::parse(&value["roleRef"]);
    let name = match &*key.namespace {
        "" => format!("ClusterRoleBinding {:?}", &*key.name),
        namespace => format!("RoleBinding {:?}", format!("{}/{namespace}", key.name)),
    };
    let subjects = list(&value["subjects"]).iter();
    Binding {
        description: format!("{name} of {} {:?}", role.kind, role.name),
        role,
        subjects: subjects.filter_map(|s| subject(s, &key.namespace)).collect(),
    }
}

fn subject(value: &Value, namespace: &str) -> Option<(Subject, String)> {
    let text = |key: &str| value[key].as_str().unwrap_or("");
    let kind = text("kind");
    let name = text("name");
    let plain = || format!("{kind} {name:?}");
    match kind {
        "User" => Some((Subject::User(name.into()), plain())),
        "Group" => Some((Subject::Group(name.into()), plain())),
        "ServiceAccount" => {
            let account_namespace =
                Some(text("namespace")).filter(|n| !n.is_empty()).unwrap_or(namespace);
            let user =
                Subject::User(crate::identity::service_account_user(account_namespace, name));
            (!account_namespace.is_empty())
                .then(|| (user, format!("{kind} {:?}", format!("{name}/{account_namespace}"))))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn object(kind: &str, place: &str, rest: Value) -> Value {
        let (namespace, name) = place.split_once('/').unwrap();
        let mut object = json!({"kind": kind, "metadata": {"namespace": namespace, "name": name}});
        object.as_object_mut().unwrap().extend(rest.as_object().unwrap().clone());
        object
    }

    fn reads(resource: &str) -> Value {
        json!({"rules": [{"apiGroups": [""], "resources": [resource], "verbs": ["get"]}]})
    }

    fn gives(role: &str, kind: &str, name: &str) -> Value {
        let (role_kind, role) = role.split_once('/').unwrap();
        json!({"roleRef": {"kind": role_kind, "name": role}, "subjects": [{"kind": kind, "name": name}]})
    }

    fn index() -> Index {
        Index::of(&[
            object("ClusterRole", "/pods", reads("pods")),
            object("Role", "a/maps", reads("configmaps")),
            object("ClusterRoleBinding", "/jane", gives("ClusterRole/pods", "User", "jane")),
            object("RoleBinding", "a/team", gives("Role/maps", "Group", "team")),
            object("RoleBinding", "a/team-pods", gives("ClusterRole/pods", "Group", "team")),
            object("RoleBinding", "a/robot", gives("Role/maps", "ServiceAccount", "robot")),
            object("RoleBinding", "b/stray", gives("Role/maps", "User", "jane")),
        ])
    }

    fn authorize_get(
        user: &str,
        group: &str,
        namespace: &str,
        resource: &str,
    ) -> Result<String, String> {
        let who = Identity::new(user, [group.to_owned()]);
        let request = Attributes {
            is_resource: true,
            verb: "get",
            namespace,
            resource,
            ..Attributes::default()
        };
        index().authorize(&who, &request)
    }

    #[test]
    fn bindings_apply_only_to_their_subjects_and_scope() {
        let robot = "system:serviceaccount:a:robot";
        let table = [
            ("jane", "", "a", "pods", true),
            ("jane", "", "", "pods", true),
            ("jane", "", "a", "configmaps", false),
            ("joe", "team", "a", "configmaps", true),
            ("joe", "team", "a", "pods", true),
            ("joe", "team", "b", "pods", false),
            ("joe", "team", "", "pods", false),
            ("team", "", "a", "pods", false),
            ("joe", "jane", "a", "pods", false),
            (robot, "", "a", "configmaps", true),
            ("system:serviceaccount:b:robot", "", "a", "configmaps", false),
            ("robot", "", "a", "configmaps", false),
        ];
        for (user, group, namespace, resource, allowed) in table {
            let result = authorize_get(user, group, namespace, resource);
            assert_eq!(result.is_ok(), allowed, "{user} {group} {namespace} {resource} {result:?}");
        }
    }

    #[test]
    fn decision_reasons_match_upstream() {
        let yes =
            r#"RBAC: allowed by ClusterRoleBinding "jane" of ClusterRole "pods" to User "jane""#;
        assert_eq!(authorize_get("jane", "", "a", "pods").unwrap(), yes);
        let yes =
            r#"RBAC: allowed by RoleBinding "robot/a" of Role "maps" to ServiceAccount "robot/a""#;
        assert_eq!(
            authorize_get("system:serviceaccount:a:robot", "", "a", "configmaps").unwrap(),
            yes
        );
        let no = r#"RBAC: role.rbac.authorization.k8s.io "maps" not found"#;
        assert_eq!(authorize_get("jane", "", "b", "secrets").unwrap_err(), no);
        assert_eq!(authorize_get("joe", "", "b", "secrets").unwrap_err(), "");
    }
}
