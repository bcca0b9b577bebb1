//! Validates the values of `EXPOSE`, `STOPSIGNAL` and `HEALTHCHECK`.

use crate::Healthcheck;
use crate::lines::Line;
use crate::syntax::Command;

const SIGNALS: &str = "ABRT ALRM BUS CHLD CLD CONT FPE HUP ILL INT IO IOT KILL PIPE POLL PROF PWR QUIT RTMAX \
    RTMIN SEGV STKFLT STOP SYS TERM TRAP TSTP TTIN TTOU URG USR1 USR2 VTALRM WINCH XCPU XFSZ";

/// The shortest duration of a health check, in nanoseconds.
const MIN_DURATION: i64 = 1_000_000;

/// Each port of `[HOST:]PORT[-PORT][/PROTOCOL]`, as `PORT/PROTOCOL`.
pub(crate) fn ports(text: &str) -> Result<impl Iterator<Item = String> + use<>, String> {
    let container = text.rsplit(':').next().unwrap_or(text);
    let (range, protocol) = container.split_once('/').unwrap_or((container, ""));
    let protocol = if protocol.is_empty() { "tcp".into() } else { protocol.to_ascii_lowercase() };
    let (first, last) = range.split_once('-').unwrap_or((range, range));
    match (first.parse::<u16>(), last.parse::<u16>(), protocol.as_str()) {
        (Ok(first), Ok(last), "tcp" | "udp" | "sctp") if first <= last => {
            Ok((first..=last).map(move |port| format!("{port}/{protocol}")))
        }
        _ => Err(format!("invalid port {text:?}: expected PORT[-PORT][/tcp|/udp|/sctp]")),
    }
}

/// Returns the text if it is the number or the name of a signal.
pub(crate) fn signal(text: String) -> Result<String, String> {
    let uppercase = text.to_ascii_uppercase();
    let name = uppercase.strip_prefix("SIG").unwrap_or(&uppercase);
    let is_within =
        |text: &str, last| text.parse().is_ok_and(|number: u8| (1..=last).contains(&number));
    let offset = name.strip_prefix("RTMIN+").or(name.strip_prefix("RTMAX-"));
    let is_valid = is_within(&text, 64)
        || offset.is_some_and(|offset| is_within(offset, 15))
        || SIGNALS.split(' ').any(|known| known == name);
    if is_valid { Ok(text) } else { Err(format!("invalid signal {text:?}")) }
}

pub(crate) fn healthcheck(line: &Line, command: Option<&Command>) -> Result<Healthcheck, String> {
    let test = match command {
        None => vec!["NONE".into()],
        Some(Command::Shell(text)) if text.is_empty() => {
            return Err("HEALTHCHECK CMD requires a command".into());
        }
        Some(Command::Shell(text)) => vec!["CMD-SHELL".into(), text.clone()],
        Some(Command::Exec(argv)) => ["CMD".into()].into_iter().chain(argv.clone()).collect(),
    };
    let duration = |name: &str| match line.flag(name) {
        None => Ok(0),
        Some(text) => rkube_api::duration::parse(text)
            .filter(|nanoseconds| *nanoseconds == 0 || *nanoseconds >= MIN_DURATION)
            .ok_or_else(|| format!("invalid --{name} {text:?}: expected a duration such as 30s")),
    };
    let retries = line.flag("retries").unwrap_or("0");
    let retries: u32 =
        retries.parse().map_err(|_| format!("invalid --retries {retries:?}: expected a number"))?;
    Ok(Healthcheck {
        test,
        interval: duration("interval")?,
        timeout: duration("timeout")?,
        start_period: duration("start-period")?,
        start_interval: duration("start-interval")?,
        retries: retries.into(),
    })
}
