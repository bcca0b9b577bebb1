//! IP address and CIDR functions.

use crate::evaluated::{Builtin, EvalError, Evaluated, no_overload};
use crate::net::{Cidr, parse_ip};
use crate::value::Value;
use std::net::IpAddr;

/// Looks up the implementation of an IP address or CIDR function.
pub fn builtin(name: &str) -> Option<Builtin> {
    Some(match name {
        "ip" => |args| match args {
            [Value::String(s)] => ip(s).map(Value::Ip),
            [Value::Cidr(c)] => Ok(Value::Ip(c.address)),
            _ => no_overload(),
        },
        "isIP" => |args| match args {
            [Value::String(s)] => Ok(parse_ip(s).is_some().into()),
            _ => no_overload(),
        },
        "ip.isCanonical" => |args| match args {
            [Value::String(s)] => Ok((ip(s)?.to_string() == **s).into()),
            _ => no_overload(),
        },
        "cidr" => |args| match args {
            [Value::String(s)] => cidr(s).map(Value::Cidr),
            _ => no_overload(),
        },
        "isCIDR" => |args| match args {
            [Value::String(s)] => Ok(Cidr::parse(s).is_some().into()),
            _ => no_overload(),
        },
        "family" => |args| match args {
            [Value::Ip(ip)] => Ok(Value::Int(if ip.is_ipv4() { 4 } else { 6 })),
            _ => no_overload(),
        },
        "isUnspecified" => |args| is(args, |ip| ip.is_unspecified()),
        "isLoopback" => |args| is(args, |ip| ip.is_loopback()),
        "isLinkLocalMulticast" => |args| is(args, link_local_multicast),
        "isLinkLocalUnicast" => |args| is(args, link_local_unicast),
        "isGlobalUnicast" => |args| {
            is(args, |ip| {
                let broadcast = matches!(ip, IpAddr::V4(ip) if ip.is_broadcast());
                let special = ip.is_unspecified() || ip.is_loopback() || ip.is_multicast();
                !broadcast && !special && !link_local_unicast(ip)
            })
        },
        "containsIP" => |args| match args {
            [Value::Cidr(c), Value::Ip(ip)] => Ok(c.contains(*ip).into()),
            [Value::Cidr(c), Value::String(s)] => Ok(c.contains(ip(s)?).into()),
            _ => no_overload(),
        },
        "containsCIDR" => |args| match args {
            [Value::Cidr(c), Value::Cidr(d)] => Ok(contains_cidr(*c, *d).into()),
            [Value::Cidr(c), Value::String(s)] => Ok(contains_cidr(*c, cidr(s)?).into()),
            _ => no_overload(),
        },
        "masked" => |args| match args {
            [Value::Cidr(c)] => Ok(Value::Cidr(c.masked())),
            _ => no_overload(),
        },
        "prefixLength" => |args| match args {
            [Value::Cidr(c)] => Ok(Value::Int(i64::from(c.prefix))),
            _ => no_overload(),
        },
        _ => return None,
    })
}

fn contains_cidr(outer: Cidr, inner: Cidr) -> bool {
    outer.contains(inner.address) && outer.prefix <= inner.prefix
}

fn link_local_unicast(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    }
}

fn link_local_multicast(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.octets()[..3] == [224, 0, 0],
        IpAddr::V6(ip) => ip.segments()[0] & 0xff0f == 0xff02,
    }
}

fn is(args: &[Value], predicate: fn(IpAddr) -> bool) -> Evaluated {
    match args {
        [Value::Ip(ip)] => Ok(predicate(*ip).into()),
        _ => no_overload(),
    }
}

fn ip(text: &str) -> Result<IpAddr, EvalError> {
    parse_ip(text).ok_or_else(|| {
        format!("IP Address {text:?} parse error during conversion from string").into()
    })
}

fn cidr(text: &str) -> Result<Cidr, EvalError> {
    Cidr::parse(text).ok_or_else(|| {
        format!("network address parse error during conversion from string: {text:?}").into()
    })
}
