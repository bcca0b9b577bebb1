//! User impersonation, which requires the `impersonate` verb on the target identity.

use crate::authz::Attributes;
use crate::http::query::percent_decode;
use crate::identity::{
    ANONYMOUS, AUTHENTICATED, Identity, UNAUTHENTICATED, service_account_groups,
};
use http::HeaderMap;
use rkube_api::ApiError;
use std::collections::BTreeMap;

const USER_HEADER: &str = "impersonate-user";
const GROUP_HEADER: &str = "impersonate-group";
const UID_HEADER: &str = "impersonate-uid";
const EXTRA_HEADER_PREFIX: &str = "impersonate-extra-";
const AUTHENTICATION_GROUP: &str = "authentication.k8s.io";

/// The identity that a request wants to impersonate.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Impersonation {
    user: String,
    groups: Vec<String>,
    uid: String,
    extra: BTreeMap<String, Vec<String>>,
}

impl Impersonation {
    /// Removes the impersonation headers from a request and parses them. Returns `None` if there are none.
    ///
    /// # Errors
    ///
    /// 500, as in upstream, for groups, a UID or extra fields without a user.
    pub fn take(headers: &mut HeaderMap) -> Result<Option<Self>, ApiError> {
        let values_of = |headers: &HeaderMap, name: &str| -> Vec<String> {
            let values = headers.get_all(name).into_iter();
            values.map(|v| String::from_utf8_lossy(v.as_bytes()).into_owned()).collect()
        };
        let mut requested = Impersonation {
            user: values_of(headers, USER_HEADER).into_iter().next().unwrap_or_default(),
            groups: values_of(headers, GROUP_HEADER),
            uid: values_of(headers, UID_HEADER).into_iter().next().unwrap_or_default(),
            extra: BTreeMap::new(),
        };
        let names: Vec<String> = headers
            .keys()
            .map(|name| name.as_str().to_owned())
            .filter(|name| name.starts_with("impersonate-"))
            .collect();
        for name in names {
            if let Some(key) = name.strip_prefix(EXTRA_HEADER_PREFIX) {
                let key = percent_decode(key, false).unwrap_or_else(|| key.to_owned());
                requested
                    .extra
                    .entry(key.to_lowercase())
                    .or_default()
                    .extend(values_of(headers, &name));
            }
            headers.remove(&name);
        }
        if !requested.user.is_empty() {
            return Ok(Some(requested));
        }
        if requested == Impersonation::default() {
            return Ok(None);
        }
        Err(ApiError::internal(
            "requested impersonation of groups, a uid or extra fields without impersonating a user",
        ))
    }

    /// The `impersonate` permissions that the caller needs.
    pub fn required_permissions(&self) -> Vec<Attributes<'_>> {
        let of = |group, resource, name| Attributes {
            is_resource: true,
            verb: "impersonate",
            group,
            resource,
            name,
            ..Attributes::default()
        };
        let account = self.user.strip_prefix("system:serviceaccount:");
        let user = match account.and_then(|a| a.split_once(':')) {
            Some((namespace, name)) => Attributes { namespace, ..of("", "serviceaccounts", name) },
            None => of("", "users", &self.user),
        };
        let groups = self.groups.iter().map(|g| of("", "groups", g));
        let uid = Some(self.uid.as_str()).filter(|u| !u.is_empty());
        let uid = uid.map(|u| of(AUTHENTICATION_GROUP, "uids", u));
        let extra = self.extra.iter().flat_map(|(key, values)| {
            values.iter().map(move |value| Attributes {
                subresource: key,
                ..of(AUTHENTICATION_GROUP, "userextras", value)
            })
        });
        std::iter::once(user).chain(groups).chain(uid).chain(extra).collect()
    }

    /// The identity that the request continues with.
    pub fn into_identity(self) -> Identity {
        let mut groups = self.groups;
        if groups.is_empty() {
            groups = service_account_groups(&self.user);
        }
        // As in upstream, add neither `system:authenticated` nor `system:unauthenticated` if the request names one of
        // them.
        let always = if self.user == ANONYMOUS { UNAUTHENTICATED } else { AUTHENTICATED };
        if !groups.iter().any(|g| g == AUTHENTICATED || g == UNAUTHENTICATED) {
            groups.push(always.into());
        }
        Identity {
            user: self.user,
            groups,
            uid: self.uid,
            extra: self.extra,
            ..Identity::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::{HeaderName, HeaderValue};

    fn take(list: &[(&'static str, &'static str)]) -> Result<Option<Impersonation>, ApiError> {
        let mut headers = HeaderMap::new();
        for (name, value) in list {
            headers.append(HeaderName::from_static(name), HeaderValue::from_static(value));
        }
        let result = Impersonation::take(&mut headers);
        assert!(headers.is_empty(), "{headers:?}");
        result
    }

    #[test]
    fn headers_are_parsed_into_an_identity() {
        assert_eq!(take(&[]), Ok(None));
        for alone in
            [(GROUP_HEADER, "system:masters"), (UID_HEADER, "u"), ("impersonate-extra-a", "b")]
        {
            assert_eq!(take(&[alone]).unwrap_err().reason.code(), 500, "{alone:?}");
        }
        let parsed = take(&[
            (USER_HEADER, "jane"),
            (GROUP_HEADER, "a"),
            (GROUP_HEADER, "b"),
            (UID_HEADER, "u"),
            ("impersonate-extra-x%2fy", "1"),
        ]);
        let impersonation = parsed.unwrap().unwrap();
        let permissions: Vec<String> = impersonation
            .required_permissions()
            .iter()
            .map(|a| format!("{}/{}/{} {}", a.group, a.resource, a.subresource, a.name))
            .collect();
        assert_eq!(
            permissions,
            [
                "/users/ jane",
                "/groups/ a",
                "/groups/ b",
                "authentication.k8s.io/uids/ u",
                "authentication.k8s.io/userextras/x/y 1",
            ]
        );
        let jane = impersonation.into_identity();
        assert_eq!(jane.groups, ["a", "b", AUTHENTICATED]);
        assert_eq!((jane.uid.as_str(), jane.extra["x/y"].len()), ("u", 1));
    }

    #[test]
    fn service_accounts_and_anonymous_get_their_implicit_groups() {
        let impersonation = take(&[(USER_HEADER, "system:serviceaccount:ns:sa")]).unwrap().unwrap();
        let permission = impersonation.required_permissions()[0];
        assert_eq!(
            (permission.resource, permission.namespace, permission.name),
            ("serviceaccounts", "ns", "sa")
        );
        let groups = impersonation.into_identity().groups;
        assert_eq!(groups, ["system:serviceaccounts", "system:serviceaccounts:ns", AUTHENTICATED]);
        let anonymous = take(&[(USER_HEADER, ANONYMOUS)]).unwrap().unwrap().into_identity();
        assert_eq!(anonymous.groups, [UNAUTHENTICATED]);
    }
}
