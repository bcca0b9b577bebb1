//! What clients see when one of three machines loses power, and what the detection costs while none does.

use crate::process::rkube;
use crate::{Measurement, Target};
use rkube_testing::machines::{Machines, Outage};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

const FAILURES: usize = 20;
/// Covers whole periods of the agent's timers.
const IDLE_PERIOD: Duration = Duration::from_secs(60);
const OVERLOAD_PERIOD: Duration = Duration::from_secs(60);

fn start(members: usize, flags: &'static str) -> Machines {
    let machines =
        Machines::start(Path::new(&rkube()).parent().expect("a directory").into(), members, flags);
    machines.deploy();
    machines
}

/// Every other failure is that of the leader.
pub fn power_failures() -> Vec<Measurement> {
    let mut machines = start(3, "");
    let outages = Vec::from_iter((0..FAILURES).map(|round| {
        let leader = machines.leader();
        let mut followers = Machines::ALL.into_iter().filter(|name| *name != leader);
        let victim = if round % 2 == 1 {
            followers.nth(round / 2 % 2).expect("two followers")
        } else {
            leader
        };
        let outage = machines.fail(victim);
        machines.power_on(victim);
        machines.await_health();
        machines.deploy();
        outage
    }));
    let worst = |name, unit, limit, of: fn(&Outage) -> f64| {
        let mut all = Vec::from_iter(outages.iter().map(of));
        all.sort_by(f64::total_cmp);
        let note = format!("worst of {FAILURES}; median {:.1}", all[FAILURES / 2]);
        Measurement { name, value: all[FAILURES - 1], unit, target: Target::Below(limit), note }
    };
    vec![
        worst("requests to a Service fail for", "s", 3.0, |o| o.service.as_secs_f64()),
        worst("failed GET requests through an Ingress", "", 0.0, |o| o.ingress_failures as f64),
        worst("slowest request through an Ingress", "s", 3.0, |o| {
            o.slowest_ingress_request.as_secs_f64()
        }),
        worst("all replicas are ready again after", "s", 20.0, |o| o.replicas.as_secs_f64()),
    ]
}

/// Neither 100 busy processes nor a scale-up far beyond the nodes' capacity may look like a failure.
pub fn overload() -> Vec<Measurement> {
    let machines = start(3, "");
    let seconds = OVERLOAD_PERIOD.as_secs();
    let busy = format!(
        "for n in $(seq 100); do timeout --foreground {seconds} sh -c 'while :; do :; done' & done; wait"
    );
    let scale = format!("rkubectl scale deploy/web --replicas=1500; sleep {seconds}");
    let cases = [
        ("false alarms at a load average of 100", busy),
        ("false alarms in a scale-up to 1,500 pods", scale),
    ];
    let measure = |(name, script): (_, String)| {
        machines.shell('a', &script).ok();
        let events = machines
            .until('a', "rkubectl get events --field-selector reason=NodeUnreachable -o name");
        let note =
            format!("load average {}", machines.until('a', "cut -d' ' -f1 /proc/loadavg").trim());
        Measurement {
            name,
            value: events.lines().count() as f64,
            unit: "",
            target: Target::Below(0.0),
            note,
        }
    };
    cases.map(measure).into()
}

/// The CPU time of an agent, with probes and without.
pub fn idle_cost() -> Vec<Measurement> {
    let [with, without] = ["", "--upstream-timings"].map(|flags| {
        let machines = start(1, flags);
        // The kubelet's own probes would cost more than what is measured.
        machines.until(
            'a',
            "rkubectl scale deploy/web --replicas=0; test -z \"$(rkubectl get pods -o name)\"",
        );
        let nanoseconds = || -> BTreeMap<String, u64> {
            let threads =
                machines.shell('b', "grep -H . /proc/$(pgrep -x rkube)/task/*/schedstat").stdout;
            let parse = |line: &str| {
                let (thread, times) = line.split_once(':')?;
                Some((thread.to_owned(), times.split(' ').next()?.parse().ok()?))
            };
            threads.lines().filter_map(parse).collect()
        };
        let before = nanoseconds();
        std::thread::sleep(IDLE_PERIOD);
        let used = nanoseconds()
            .into_iter()
            .map(|(thread, time)| time - before.get(&thread).unwrap_or(&0));
        Duration::from_nanos(used.sum()).div_duration_f64(IDLE_PERIOD) * 1e6
    });
    vec![Measurement {
        name: "extra CPU of an idle agent",
        value: with - without,
        unit: "µs/s",
        target: Target::Below(1000.0),
        note: format!("{with:.0} µs/s with probes, {without:.0} without"),
    }]
}
