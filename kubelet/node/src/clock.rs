//! Reports clock skew between this node and the control plane, in the log and as an event on the Node, which `describe`
//! shows.

use rkube_client::Endpoints;
use rkube_runtime::event::node_reference;
use rkube_runtime::{EventType, Recorder};
use std::time::Duration;

/// Events expire after an hour.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1800);

/// Monitors the clock skew forever.
pub async fn watch(endpoints: &Endpoints, node: &str) -> ! {
    let mut ahead = endpoints.clock();
    let recorder = Recorder::alone(endpoints.client(), "rkube-agent", node);
    loop {
        let Ok(seconds) = ahead.wait_for(|ahead| *ahead != 0).await.map(|ahead| *ahead) else {
            std::future::pending::<!>().await;
        };
        let message = skew_message(seconds);
        tracing::warn!("{message}");
        recorder.event_about(node_reference(node), EventType::Warning, "ClockSkew", &message);
        // Report again after the interval, or when the skew changes.
        let _ = tokio::time::timeout(REPEAT_INTERVAL, ahead.changed()).await;
    }
}

/// `ahead` is by how many seconds the API server's clock is ahead.
pub fn skew_message(ahead: i64) -> String {
    let way = if ahead > 0 { "behind" } else { "ahead of" };
    format!(
        "this machine's clock is {} s {way} the API server's: certificates, leases and tokens depend on \
         both; synchronize the clocks, preferably with NTP",
        ahead.abs()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skew_message_gives_the_direction() {
        assert!(
            skew_message(90).starts_with("this machine's clock is 90 s behind the API server's")
        );
        assert!(
            skew_message(-7).starts_with("this machine's clock is 7 s ahead of the API server's")
        );
    }
}
