//! What is asked of a request when somebody has to allow it.

use crate::http::request_info::RequestInfo;

/// What is asked for; the parts of a request that rules look at.
#[derive(Clone, Copy, Debug, Default)]
pub struct Attributes<'a> {
    /// Names a resource; otherwise only `path` and `verb` mean something.
    pub is_resource: bool,
    /// The path.
    pub path: &'a str,
    /// The verb.
    pub verb: &'a str,
    /// The group.
    pub group: &'a str,
    /// The plural.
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
    /// The attributes of a request.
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
