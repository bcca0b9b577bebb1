//! The audit policy: the first rule that matches a request sets its audit level.

use crate::config::file::{self, each, require};
use crate::http::request_info::RequestInfo;
use crate::identity::Identity;
use anyhow::Result;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

/// How much of a request is recorded. Each level includes the previous ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub enum Level {
    None,
    Metadata,
    Request,
    RequestResponse,
}

/// The stage of a request at which an event is emitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum Stage {
    RequestReceived,
    /// Only for watches and other long-running requests.
    ResponseStarted,
    ResponseComplete,
    Panic,
}

/// The audit settings that the policy selects for one request.
#[derive(Debug, PartialEq, Eq)]
pub struct RequestAuditConfig {
    pub level: Level,
    pub omit_stages: Vec<Stage>,
    pub omit_managed_fields: bool,
}

/// The policy file. Unknown fields are rejected, because a rule with a misspelt condition would match every request.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct Policy {
    api_version: IgnoredAny,
    kind: IgnoredAny,
    metadata: IgnoredAny,
    rules: Vec<Rule>,
    omit_stages: Vec<Stage>,
    omit_managed_fields: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct Rule {
    level: Option<Level>,
    users: Vec<String>,
    user_groups: Vec<String>,
    verbs: Vec<String>,
    resources: Vec<Resources>,
    namespaces: Vec<String>,
    #[serde(rename = "nonResourceURLs")]
    urls: Vec<String>,
    omit_stages: Vec<Stage>,
    omit_managed_fields: Option<bool>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct Resources {
    group: String,
    resources: Vec<String>,
    resource_names: Vec<String>,
}

impl Policy {
    /// Parses and validates a policy.
    pub fn parse(text: &str) -> Result<Self> {
        let policy: Policy = file::of_kind(text, "Policy", &["audit.k8s.io/v1"])?;
        require(!policy.rules.is_empty(), "rules: at least one is required")?;
        each("rules", &policy.rules, Rule::check)?;
        Ok(policy)
    }

    /// The audit settings for a request, or `None` if it is not audited.
    pub fn evaluate(&self, user: &Identity, info: &RequestInfo) -> Option<RequestAuditConfig> {
        let rule = self.rules.iter().find(|rule| rule.matches(user, info))?;
        let level = rule.level.filter(|level| *level != Level::None)?;
        Some(RequestAuditConfig {
            level: if is_confidential(info) { Level::Metadata } else { level },
            omit_stages: [&self.omit_stages[..], &rule.omit_stages].concat(),
            omit_managed_fields: rule.omit_managed_fields.unwrap_or(self.omit_managed_fields),
        })
    }
}

/// Whether the request or its response carries credentials. No policy can put those in the log. This includes Secrets,
/// which hold join tokens and service account tokens.
pub fn is_confidential(info: &RequestInfo) -> bool {
    info.path.starts_with("/rkube/")
        || matches!(
            (&*info.group, &*info.resource, &*info.subresource),
            ("", "secrets", _)
                | ("", "serviceaccounts", "token")
                | ("authentication.k8s.io", "tokenreviews", _)
        )
}

/// Whether any entry matches. An empty list matches everything.
fn admits<T>(list: &[T], fits: impl Fn(&T) -> bool) -> bool {
    list.is_empty() || list.iter().any(fits)
}

impl Rule {
    fn is_of_resources(&self) -> bool {
        !self.resources.is_empty() || !self.namespaces.is_empty()
    }

    fn check(&self) -> Result<()> {
        require(self.level.is_some(), "level: required")?;
        require(
            self.urls.is_empty() || !self.is_of_resources(),
            "nonResourceURLs: cannot be combined with resources or namespaces in one rule",
        )?;
        let is_pattern = |url: &String| {
            url == "*"
                || url.starts_with('/') && !url.strip_suffix('*').unwrap_or(url).contains('*')
        };
        require(
            self.urls.iter().all(is_pattern),
            "nonResourceURLs: each URL must begin with / and may contain * only as its last character",
        )?;
        each("resources", &self.resources, Resources::check).map(drop)
    }

    fn matches(&self, user: &Identity, info: &RequestInfo) -> bool {
        let is_path = |url: &String| match url.strip_suffix('*') {
            Some(beginning) => info.path.starts_with(beginning),
            None => info.path == *url,
        };
        admits(&self.users, |name| *name == user.user)
            && admits(&self.user_groups, |group| user.is_in(group))
            && admits(&self.verbs, |verb| verb == info.verb)
            && admits(&self.urls, |url| !info.is_resource && is_path(url))
            && (info.is_resource || !self.is_of_resources())
            && admits(&self.namespaces, |namespace| *namespace == info.namespace)
            && admits(&self.resources, |resources| resources.matches(info))
    }
}

impl Resources {
    fn check(&self) -> Result<()> {
        require(!self.group.contains('/'), "group: must be a group name without a version")?;
        require(
            self.resource_names.is_empty() || !self.resources.is_empty(),
            "resourceNames: requires at least one resource",
        )
    }

    fn matches(&self, info: &RequestInfo) -> bool {
        let is_resource = |pattern: &String| match pattern.split_once('/') {
            None => pattern == "*" || *pattern == info.resource && info.subresource.is_empty(),
            Some(("*", sub)) => sub == info.subresource,
            Some((resource, sub)) => {
                resource == info.resource && (sub == "*" || sub == info.subresource)
            }
        };
        (self.group == "*" || self.group == info.group)
            && admits(&self.resources, is_resource)
            && admits(&self.resource_names, |name| *name == info.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::query::Query;
    use rkube_testing::ErrorText;

    fn policy(rules: &str) -> Result<Policy> {
        Policy::parse(&format!("apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{rules}]"))
    }

    #[test]
    fn rules_match_users_verbs_resources_and_urls() {
        let paths = [
            ('p', "/api/v1/namespaces/a/pods/web"),
            ('l', "/api/v1/namespaces/a/pods/web/log"),
            ('n', "/api/v1/nodes"),
            ('d', "/apis/apps/v1/namespaces/b/deployments/db"),
            ('h', "/healthz/ping"),
        ];
        let jane = Identity::new("jane", ["dev".to_owned()]);
        for (condition, expected) in [
            ("users: [jane], userGroups: [dev, ops]", "plndh"),
            ("users: [joe]", ""),
            ("userGroups: [ops]", ""),
            ("verbs: [list]", "n"),
            ("namespaces: ['', b]", "nd"),
            ("resources: [{group: ''}]", "pln"),
            ("resources: [{resources: [pods, deployments]}]", "p"),
            ("resources: [{resources: [pods/log]}]", "l"),
            ("resources: [{resources: ['*/log']}]", "l"),
            ("resources: [{resources: ['pods/*']}]", "pl"),
            ("resources: [{group: '*', resources: ['*'], resourceNames: [db]}]", "d"),
            ("nonResourceURLs: [/healthz]", ""),
            ("nonResourceURLs: ['/healthz*', '/api*']", "h"),
        ] {
            let policy = policy(&format!("{{level: Metadata, {condition}}}")).unwrap();
            let audited = paths.iter().filter_map(|(letter, path)| {
                let info =
                    crate::http::request_info::parse(&http::Method::GET, path, &Query::default());
                policy.evaluate(&jane, &info.unwrap()).map(|_| letter)
            });
            assert_eq!(audited.collect::<String>(), expected, "{condition}");
        }
    }

    #[test]
    fn invalid_policy_error_names_the_field() {
        for (rules, why) in [
            ("", "rules: at least one"),
            ("{}", "rules[0].level: required"),
            ("{level: All}", "rules[0].level: unknown variant `All`"),
            ("{level: None, user: [a]}", "rules[0]: unknown field `user`"),
            ("{level: None, nonResourceURLs: ['/*/a']}", "rules[0].nonResourceURLs: each"),
            (
                "{level: None, nonResourceURLs: [/], namespaces: [a]}",
                "rules[0].nonResourceURLs: cannot",
            ),
            ("{level: None, resources: [{group: apps/v1}]}", "rules[0].resources[0].group"),
        ] {
            let error = policy(rules).error_text();
            assert!(error.starts_with(why), "{error}");
        }
        assert!(
            Policy::parse("kind: Pod\nspec: {}").error_text().starts_with("expected kind Policy")
        );
    }
}
