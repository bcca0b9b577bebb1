//! `/metrics/resource`: the metrics that metrics-server reads.

use super::exposition::{Exposition, labels, number, seconds};
use super::measure::Measured;

/// Renders the response; without a measurement, only the scrape error.
pub fn resource(measured: Option<&Measured>) -> String {
    let mut out = Exposition::default();
    if let Some(measured) = measured {
        write(&mut out, measured);
    }
    // `scrape_error` is the older name of `resource_scrape_error`; both are in use.
    for name in ["scrape_error", "resource_scrape_error"] {
        let help = "1 if getting stats from the container runtime failed, 0 otherwise.";
        out.gauge(name, help, [("", f64::from(u8::from(measured.is_none())), None)]);
    }
    out.0
}

fn write(out: &mut Exposition, measured: &Measured) {
    let node = [("", &measured.node, measured.at)];
    let pods: Vec<_> = measured
        .pods
        .iter()
        .map(|pod| (labels(&[("namespace", &pod.namespace), ("pod", &pod.name)]), pod))
        .collect();
    let containers: Vec<_> = measured
        .pods
        .iter()
        .flat_map(|pod| pod.containers.iter().map(move |one| (pod, one)))
        .map(|(pod, one)| {
            let names =
                [("container", &*one.name), ("namespace", &*pod.namespace), ("pod", &*pod.name)];
            (labels(&names), one)
        })
        .collect();
    let of_containers = containers.iter().map(|(names, one)| (&**names, &one.usage, one.at));
    let of_pods = pods.iter().map(|(names, pod)| (&**names, &pod.usage, measured.at));
    let all = [
        ("container", of_containers.collect::<Vec<_>>()),
        ("node", node.into()),
        ("pod", of_pods.collect()),
    ];
    for (what, usages) in all {
        let cpu =
            usages.iter().map(|(names, u, at)| (*names, seconds(u.cpu_nanoseconds), Some(*at)));
        let help = format!("CPU time that the {what} has used, in core-seconds.");
        out.counter(&format!("{what}_cpu_usage_seconds_total"), &help, cpu);
        let memory = usages.iter().map(|(names, u, at)| (*names, number(u.working_set), Some(*at)));
        let help = format!("Working set of the {what} in bytes.");
        out.gauge(&format!("{what}_memory_working_set_bytes"), &help, memory);
    }
    let starts = containers
        .iter()
        .map(|(names, one)| (&**names, one.started_at.as_duration().as_secs_f64(), None));
    let help = "Start time of the container, in seconds since the Unix epoch.";
    out.gauge("container_start_time_seconds", help, starts);
}
