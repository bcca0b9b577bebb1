//! Endpoints, the deprecated predecessor of EndpointSlice.

use super::access::{default_to, get, int, items, items_mut, len, text};
use super::builder::define;
use super::field::{ErrorList, Path};
use super::rules::Rules;
use super::{Kind, names};
use k8s_openapi::api::core::v1::Endpoints;
use serde_json::Value;
use std::net::IpAddr;

const PROTOCOLS: &[&str] = &["SCTP", "TCP", "UDP"];
/// The maximum number of endpoints in a table row.
const MAX_SHOWN_ENDPOINTS: usize = 3;
const DEPRECATED: &str =
    "v1 Endpoints is deprecated in v1.33+; use discovery.k8s.io/v1 EndpointSlice";

pub(super) fn entries() -> Vec<Kind> {
    vec![
        define::<Endpoints>()
            .created_by_update()
            .short_names(&["ep"])
            .columns(&[("Name", "string", 0), ("Endpoints", "string", 0), ("Age", "string", 0)])
            .deprecated(DEPRECATED)
            .rules(Rules {
                default: |object| {
                    for subset in items_mut(object, "subsets") {
                        for port in items_mut(subset, "ports") {
                            default_to(port, "protocol", "TCP");
                        }
                    }
                },
                check,
                cells: |object, _| vec![shown(object).into()],
                ..Rules::default()
            }),
    ]
}

fn check(errors: &mut ErrorList, object: &Value) {
    let list = Path::root("subsets");
    for (index, subset) in items(object, "subsets") {
        let path = list.index(index);
        if len(subset, "addresses") + len(subset, "notReadyAddresses") == 0 {
            errors.required(&path, "must specify `addresses` or `notReadyAddresses`");
        }
        for key in ["addresses", "notReadyAddresses"] {
            let list = path.field(key);
            for (at, address) in items(subset, key) {
                self::address(errors, &list.index(at), address);
            }
        }
        let ports = path.field("ports");
        let several = len(subset, "ports") > 1;
        for (at, port) in items(subset, "ports") {
            self::port(errors, &ports.index(at), port, several);
        }
    }
}

fn address(errors: &mut ErrorList, path: &Path<'_>, address: &Value) {
    let ip_path = path.field("ip");
    let ip = text(address, "ip");
    let host = text(address, "hostname");
    let wrong = names::ip(ip);
    let is_valid = wrong.is_empty();
    errors.each(&ip_path, ip, wrong);
    if !host.is_empty() {
        errors.each(&path.field("hostname"), host, names::dns_label(host));
    }
    if let Some(node) = get(address, "nodeName").and_then(Value::as_str) {
        errors.each(&path.field("nodeName"), node, names::dns_subdomain(node));
    }
    if is_valid && let Ok(parsed) = ip.parse::<IpAddr>() {
        special(errors, &ip_path, ip, parsed);
    }
}

/// Rejects unspecified, loopback and link-local endpoint addresses.
pub fn special(errors: &mut ErrorList, path: &Path<'_>, shown: &str, ip: IpAddr) {
    let (link_local, link_local_multicast) = match ip {
        IpAddr::V4(v4) => (v4.is_link_local(), v4.octets()[..3] == [224, 0, 0]),
        IpAddr::V6(v6) => (v6.is_unicast_link_local(), v6.segments()[0] & 0xff0f == 0xff02),
    };
    let detail = if ip.is_unspecified() {
        format!("may not be unspecified ({shown})")
    } else if ip.is_loopback() {
        "may not be in the loopback range (127.0.0.0/8, ::1/128)".into()
    } else if link_local {
        "may not be in the link-local range (169.254.0.0/16, fe80::/10)".into()
    } else if link_local_multicast {
        "may not be in the link-local multicast range (224.0.0.0/24, ff02::/10)".into()
    } else {
        return;
    };
    errors.invalid(path, shown, detail);
}

fn port(errors: &mut ErrorList, path: &Path<'_>, port: &Value, several: bool) {
    let name = text(port, "name");
    if name.is_empty() {
        if several {
            errors.required(&path.field("name"), "");
        }
    } else {
        errors.each(&path.field("name"), name, names::dns_label(name));
    }
    let number = int(port, "port").unwrap_or(0);
    for wrong in names::port_number(number) {
        errors.invalid(&path.field("port"), number, wrong);
    }
    errors.one_of(&path.field("protocol"), text(port, "protocol"), PROTOCOLS);
    let application = text(port, "appProtocol");
    if !application.is_empty() {
        errors.each(&path.field("appProtocol"), application, names::label_key(application));
    }
}

/// Formats up to three endpoints, followed by the number of the remaining ones.
fn shown(object: &Value) -> String {
    let mut all = Vec::new();
    for (_, subset) in items(object, "subsets") {
        let ips = || items(subset, "addresses").map(|(_, a)| text(a, "ip"));
        if len(subset, "ports") == 0 {
            all.extend(ips().map(str::to_owned));
        }
        for (_, port) in items(subset, "ports") {
            let number = int(port, "port").unwrap_or(0);
            all.extend(ips().map(|ip| {
                if ip.contains(':') { format!("[{ip}]:{number}") } else { format!("{ip}:{number}") }
            }));
        }
    }
    match all.len() {
        0 if len(object, "subsets") == 0 => "<none>".into(),
        count if count > MAX_SHOWN_ENDPOINTS => format!(
            "{} + {} more...",
            all[..MAX_SHOWN_ENDPOINTS].join(","),
            count - MAX_SHOWN_ENDPOINTS
        ),
        _ => all.join(","),
    }
}
