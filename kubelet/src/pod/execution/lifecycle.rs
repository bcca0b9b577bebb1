//! Container lifecycle: the postStart and preStop hooks, and the stop signal.

use crate::pod::prober::Prober;
use crate::pod::probes::{Check, Failure, http_check, run_check};
use crate::poll_delays::PollDelays;
use anyhow::{Context as _, Result, bail};
use k8s_openapi::api::core::v1::{Container, LifecycleHandler};
use nix::sys::signal::Signal;
use std::time::{Duration, Instant};

/// Real-time signals, which are named by their offset from either end of this range.
const REAL_TIME_SIGNALS: std::ops::RangeInclusive<u32> = 34..=64;

/// The timeout of a hook that has no other time limit.
pub const DEFAULT_HOOK_TIMEOUT: Duration = Duration::from_secs(3600);

/// Runs a hook to completion or until `limit`. Delivery is at least once: if it is unknown whether a command ran, it
/// runs again when the runtime is back.
///
/// # Errors
/// The command's output or the server's response.
pub async fn run(
    prober: &Prober,
    handler: &LifecycleHandler,
    container: &Container,
    container_id: &str,
    ip: &str,
    limit: Duration,
) -> Result<()> {
    if let Some(sleep) = &handler.sleep {
        let wanted = Duration::from_secs(u64::try_from(sleep.seconds).unwrap_or(0));
        tokio::time::sleep(wanted.min(limit)).await;
        return Ok(());
    }
    let check = match (&handler.exec, &handler.http_get) {
        (Some(exec), _) => Check::Exec(exec.command.clone().unwrap_or_default()),
        (None, Some(http)) => http_check(http, container, ip)?,
        (None, None) if handler.tcp_socket.is_some() => {
            bail!("tcpSocket is not supported for hooks");
        }
        (None, None) => return Ok(()),
    };
    let began = Instant::now();
    let mut delays = PollDelays::default();
    loop {
        let left = limit.saturating_sub(began.elapsed());
        match run_check(prober, &check, container_id, left).await {
            Ok(_) => return Ok(()),
            Err(Failure::Unanswered(_)) if !left.is_zero() => delays.next().await,
            Err(failure) => bail!("{}", failure.text()),
        }
    }
}

/// The container's postStart hook.
pub fn post_start(container: &Container) -> Option<&LifecycleHandler> {
    container.lifecycle.as_ref()?.post_start.as_ref()
}

/// The container's preStop hook.
pub fn pre_stop(container: &Container) -> Option<&LifecycleHandler> {
    container.lifecycle.as_ref()?.pre_stop.as_ref()
}

/// The number of the container's `stopSignal`; `None` if it is unset.
///
/// # Errors
/// Linux has no signal of that name.
pub fn stop_signal(container: &Container) -> Option<Result<u32>> {
    let name = container.lifecycle.as_ref()?.stop_signal.as_deref()?;
    Some(signal_number(name).with_context(|| format!("unknown signal {name:?}")))
}

/// The number of a signal with a name such as `SIGTERM`.
pub fn signal_number(name: &str) -> Option<u32> {
    let plain = || u32::try_from(name.parse::<Signal>().ok()? as i32).ok();
    plain().or_else(|| real_time(name))
}

/// Parses a real-time signal name such as `SIGRTMIN`, `SIGRTMIN+3` or `SIGRTMAX-2`.
fn real_time(name: &str) -> Option<u32> {
    let distance = |text: &str, sign| match text {
        "" => Some(0),
        text => text.strip_prefix(sign)?.parse::<u32>().ok(),
    };
    let number = match (name.strip_prefix("SIGRTMIN"), name.strip_prefix("SIGRTMAX")) {
        (Some(rest), _) => REAL_TIME_SIGNALS.start().checked_add(distance(rest, '+')?)?,
        (None, Some(rest)) => REAL_TIME_SIGNALS.end().checked_sub(distance(rest, '-')?)?,
        (None, None) => return None,
    };
    REAL_TIME_SIGNALS.contains(&number).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stop_signal_names_are_parsed() {
        let number = |name: &str| {
            let lifecycle = serde_json::json!({"name": "a", "lifecycle": {"stopSignal": name}});
            stop_signal(&serde_json::from_value(lifecycle).unwrap()).unwrap().ok()
        };
        let names = ["SIGTERM", "SIGUSR1", "SIGRTMIN", "SIGRTMIN+3", "SIGRTMAX-1", "SIGRTMAX"];
        assert_eq!(names.map(number), [15, 10, 34, 37, 63, 64].map(Some));
        assert_eq!(["TERM", "SIGRTMIN+31", "SIGRTMAX-x", "15"].map(number), [None; 4]);
    }
}
