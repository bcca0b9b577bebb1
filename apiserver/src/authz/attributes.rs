//! The attributes of a request that authorization is based on.

use crate::http::request_info::RequestInfo;

/// The parts of a request that authorization rules match on.
#[derive(Clone, Copy, Debug, Default)]
pub struct Attributes<'a> {
    /// Whether this is a resource request. If not, only `path` and `verb` are set.
    pub is_resource: bool,
    pub path: &'a str,
    pub verb: &'a str,
    pub group: &'a str,
    /// The plural resource name.
    pub resource: &'a str,
    /// The subresource, or empty.
    pub subresource: &'a str,
    /// The namespace, or empty.
    pub namespace: &'a str,
    /// The name, or empty.
    pub name: &'a str,
    /// The field selector of a list or watch, or empty.
    pub field_selector: &'a str,
}

impl<'a> Attributes<'a> {
    /// Builds the authorization attributes of a request.
    pub fn of(info: &'a RequestInfo, field_selector: &'a str) -> Self {
        Attributes {
            is_resource: info.is_resource,
            path: &info.path,
            verb: info.verb,
            group: &info.group,
            resource: &info.resource,
            subresource: &info.subresource,
            namespace: &info.namespace,
            name: &info.name,
            field_selector,
        }
    }
}
