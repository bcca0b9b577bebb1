//! How long a node reports a pressure after it has ended, and with which message. Pure.
//!
//! The condition keeps the replacements of evicted pods off the node. It ends within seconds, because a site on one
//! machine is down meanwhile. If the pressure returns, the next condition lasts longer, up to the period of Kubernetes.

use std::time::{Duration, Instant};

const MIN_TRANSITION: Duration = Duration::from_secs(5);
const MAX_TRANSITION: Duration = Duration::from_secs(300);
/// After this time without pressure, the next transition is the shortest again.
const BACKOFF_RESET: Duration = Duration::from_secs(600);
/// Each new message is a write of the node's status.
const MESSAGE_INTERVAL: Duration = Duration::from_secs(10);

/// The last pressure of one resource.
#[derive(Debug)]
pub struct Condition {
    last_met: Instant,
    transition: Duration,
    message: Option<Message>,
}

#[derive(Debug)]
struct Message {
    text: String,
    written: Instant,
    is_met: bool,
}

impl Condition {
    /// The condition when a threshold is met. `fixed` is the transition period of the settings.
    pub fn met(previous: Option<Self>, now: Instant, fixed: Option<Duration>) -> Self {
        let transition = match previous {
            Some(reported @ Self { message: Some(_), .. }) => {
                return Self { last_met: now, ..reported };
            }
            Some(ended) if now.duration_since(ended.last_met) < BACKOFF_RESET => {
                (ended.transition * 2).min(MAX_TRANSITION)
            }
            _ => MIN_TRANSITION,
        };
        Self { last_met: now, transition: fixed.unwrap_or(transition), message: None }
    }

    /// The message to report, with the present `figures` of the resource, or `None` if the condition has ended.
    pub fn report(&mut self, now: Instant, figures: &str) -> Option<String> {
        let Some(remaining) = self.transition.checked_sub(now.duration_since(self.last_met)) else {
            self.message = None;
            return None;
        };
        let is_met = self.last_met == now;
        let is_current = |message: &Message| {
            message.is_met == is_met && now.duration_since(message.written) < MESSAGE_INTERVAL
        };
        let message = self.message.take().filter(is_current).unwrap_or_else(|| {
            let text = if is_met {
                figures.to_owned()
            } else {
                let seconds = remaining.as_secs().max(1);
                format!("{figures}, so the condition ends in about {seconds} s")
            };
            Message { text, written: now, is_met }
        });
        Some(self.message.insert(message).text.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transition_doubles_while_the_pressure_keeps_returning() {
        let mut now = Instant::now();
        let mut previous = None;
        let mut reported_seconds = |pause: u64| {
            now += Duration::from_secs(pause);
            let mut condition = Condition::met(previous.take(), now, None);
            let began = now;
            while condition.report(now, "").is_some() {
                now += Duration::from_secs(1);
            }
            previous = Some(condition);
            (now - began).as_secs() - 1
        };
        let pauses = [0, 1, 1, 1, 1, 1, 1, 1, 600];
        assert_eq!(pauses.map(&mut reported_seconds), [5, 10, 20, 40, 80, 160, 300, 300, 5]);
    }

    #[test]
    fn figures_are_renewed_at_intervals_and_when_the_pressure_ends() {
        let start = Instant::now();
        let at = |second| start + Duration::from_secs(second);
        let mut condition = None;
        let mut while_met = |second, figures| {
            let met = Condition::met(condition.take(), at(second), None);
            condition.insert(met).report(at(second), figures).unwrap()
        };
        assert_eq!([while_met(0, "a"), while_met(9, "b"), while_met(10, "c")], ["a", "a", "c"]);
        let ending = condition.unwrap().report(at(11), "d");
        assert_eq!(ending.unwrap(), "d, so the condition ends in about 4 s");
    }
}
