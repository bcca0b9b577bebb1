//! Timestamp and duration functions: parsing and accessors.

use crate::evaluated::Evaluated;
use crate::evaluated::{Builtin, no_overload};
use crate::text::timestamp;
use crate::value::Value;
use jiff::Zoned;
use jiff::tz::{Offset, TimeZone};

/// Looks up the implementation of a timestamp or duration function.
pub fn builtin(name: &str) -> Option<Builtin> {
    Some(match name {
        "getFullYear" => |args| part(args, |z| i64::from(z.year()), None),
        "getMonth" => |args| part(args, |z| i64::from(z.month()) - 1, None),
        "getDayOfYear" => |args| part(args, |z| i64::from(z.day_of_year()) - 1, None),
        "getDayOfMonth" => |args| part(args, |z| i64::from(z.day()) - 1, None),
        "getDate" => |args| part(args, |z| i64::from(z.day()), None),
        "getDayOfWeek" => {
            |args| part(args, |z| i64::from(z.weekday().to_sunday_zero_offset()), None)
        }
        "getHours" => |args| part(args, |z| i64::from(z.hour()), Some(3_600_000_000_000)),
        "getMinutes" => |args| part(args, |z| i64::from(z.minute()), Some(60_000_000_000)),
        "getSeconds" => |args| part(args, |z| i64::from(z.second()), Some(1_000_000_000)),
        "getMilliseconds" => |args| match args {
            [Value::Duration(d)] => Ok(Value::Int(d / 1_000_000)),
            _ => part(args, |z| i64::from(z.millisecond()), None),
        },
        _ => return None,
    })
}

/// Returns a component of a timestamp, or a duration in multiples of `unit` nanoseconds.
fn part(args: &[Value], of: fn(&Zoned) -> i64, unit: Option<i64>) -> Evaluated {
    match (args, unit) {
        ([Value::Timestamp(t)], _) => Ok(Value::Int(of(&t.to_zoned(TimeZone::UTC)))),
        ([Value::Timestamp(t), Value::String(zone)], _) => {
            Ok(Value::Int(of(&t.to_zoned(time_zone(zone)?))))
        }
        ([Value::Duration(d)], Some(unit)) => Ok(Value::Int(d / unit)),
        _ => no_overload(),
    }
}

/// Parses `UTC`, an offset such as `-08:00`, or a name from the time zone database.
fn time_zone(name: &str) -> Result<TimeZone, crate::evaluated::EvalError> {
    if matches!(name, "" | "UTC") {
        return Ok(TimeZone::UTC);
    }
    let unknown = || format!("unknown time zone {name}").into();
    let Some((hours, minutes)) = name.split_once(':') else {
        return TimeZone::get(name).map_err(|_| unknown());
    };
    let negative = hours.starts_with('-');
    let hours: i32 = hours.parse().map_err(|_| unknown())?;
    let minutes: i32 = minutes.parse().map_err(|_| unknown())?;
    if hours.abs() > 24 || !(0..60).contains(&minutes) {
        return Err(unknown());
    }
    let seconds = hours.abs() * 3600 + minutes * 60;
    let offset = Offset::from_seconds(if negative { -seconds } else { seconds });
    offset.map(TimeZone::fixed).map_err(|_| unknown())
}

/// Parses an RFC 3339 timestamp.
pub fn parse_timestamp(text: &str) -> Evaluated {
    timestamp(text).map(Value::Timestamp).ok_or_else(|| {
        format!("parsing time {text:?} as \"2006-01-02T15:04:05Z07:00\": cannot parse {text:?}")
            .into()
    })
}

/// Parses a duration in Go's syntax, such as `1h30m` or `-1.5s`.
pub fn parse_duration(text: &str) -> Evaluated {
    rkube_primitives::duration::parse(text)
        .map(Value::Duration)
        .ok_or_else(|| format!("time: invalid duration {text:?}").into())
}
