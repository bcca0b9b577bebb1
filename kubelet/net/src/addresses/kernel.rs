//! Configures addresses for which the kernel accepts traffic, but which it never uses as a source address.
//!
//! For IPv4 a route of type `local` does that. IPv6 responds only for addresses on an interface, so a deprecated
//! address is used; its metric marks it as ours.

use crate::command::{NetError, ip_json};
use crate::devices::entries;
use crate::route_notices::PROTO;
use serde_json::Value;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The interface of each address.
type Held = BTreeMap<IpAddr, String>;

/// Reads the addresses that are currently configured.
pub async fn read() -> Result<Held, NetError> {
    let routes =
        ip_json(&["-4", "route", "show", "table", "local", "proto", &PROTO.to_string()]).await?;
    let devices = ip_json(&["addr", "show"]).await?;
    let v4 = entries(&routes).map(|route| (&route["dst"], &route["dev"]));
    let v6 = entries(&devices).flat_map(|device| {
        let is_ours =
            |a: &&Value| a["metric"] == PROTO && a["prefixlen"] == 128 && a["deprecated"] == true;
        entries(&device["addr_info"]).filter(is_ours).map(|a| (&a["local"], &device["ifname"]))
    });
    let held = |(ip, device): (&Value, &Value)| {
        Some((ip.as_str()?.parse().ok()?, device.as_str()?.to_owned()))
    };
    Ok(v4.chain(v6).filter_map(held).collect())
}

/// The `ip` commands that change the configured addresses `there` to `held`.
pub fn script(there: &Held, held: &Held) -> String {
    let gone = there.iter().filter(|(ip, device)| held.get(ip) != Some(device));
    let gone = gone.map(|(ip, device)| match ip {
        IpAddr::V4(_) => format!("route del local {ip} dev {device} table local proto {PROTO}\n"),
        IpAddr::V6(_) => format!("addr del {ip}/128 dev {device}\n"),
    });
    let new = held.iter().filter(|(ip, device)| there.get(ip) != Some(device));
    let new = new.map(|(ip, device)| match ip {
        IpAddr::V4(_) => format!("route replace local {ip} dev {device} table local scope host proto {PROTO}\n"),
        IpAddr::V6(_) => format!("addr replace {ip}/128 dev {device} metric {PROTO} preferred_lft 0 nodad noprefixroute\n"),
    });
    gone.chain(new).collect()
}
