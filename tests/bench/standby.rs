//! PostgreSQL under pgbench on a volume with a standby copy, beside the class `local`. The steps are those of the
//! end-to-end tests.

use crate::process::rkube;
use crate::{Measurement, Target};
use rkube_testing::cluster::demo_images;
use rkube_testing::machines::Machines;
use std::path::Path;

const ROUNDS: usize = 3;
/// The shortest interval, and the default.
const CLASSES: [&str; 2] = ["fast", "standby"];

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

pub fn postgres() -> Vec<Measurement> {
    let steps = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/e2e/steps");
    let steps = steps.display();
    let images = demo_images();
    let profile = format!(
        "IMAGES={}; . {steps}/volume_backups.sh; . {steps}/standby_volumes.sh",
        images.display()
    );
    let programs = Path::new(&rkube()).parent().expect("a directory").into();
    let mut machines = Machines::with_profile(programs, 3, "", profile);
    let run = |machines: &Machines, on: char, script: &str| {
        let ran = machines.shell(on, script);
        assert!(ran.code == 0, "{script}: {}{}", ran.stdout, ran.stderr);
        ran.stdout.lines().last().unwrap_or_default().to_owned()
    };
    let number = |machines: &Machines, on, script: &str| {
        run(machines, on, script).parse::<f64>().expect(script)
    };
    run(&machines, 'a', "create_classes; load_database_image a b c");

    let throughput = |class: &str| {
        let wait = if class == "local" { "" } else { "protected pg;" };
        let script = format!(
            "k delete sts/pg pvc/pg --ignore-not-found; retry '! k get pod pg-0'; start_postgres {class} 5; {wait}
            in_postgres pgbench -n -c 4 -T 60 | awk '/^tps/ {{ print $3 }}'"
        );
        number(&machines, 'a', &script)
    };
    let rounds = [(); ROUNDS].map(|()| ["local", CLASSES[1], CLASSES[0]].map(throughput));
    let [local, default, fast] =
        [0, 1, 2].map(|class| median(rounds.map(|round| round[class]).into()));

    run(&machines, 'a', "echo '-c 4' >shared/load; protected pg");
    let ages = "for _ in $(seq 120); do sleep 0.5
        echo $(($(ms now) - $(ms $(jq -r '.[].copy.time' $standby/agent/standby-1.json)))); done | sort -n | tail -1";
    let age = number(&machines, 'a', &format!("standby=$(status pg .node); {ages}")) / 1000.0;
    let mut drains = Vec::new();
    let mut failures = Vec::new();
    for _ in 0..ROUNDS {
        let drain = "protected pg; find_lost pg; from=$(node pg); k drain $from --delete-emptydir-data; k uncordon $from
            find_lost pg; is '' \"$(cat pg.lost)\"; longest_gap pg";
        drains.push(number(&machines, 'a', drain));
        let roles = run(&machines, 'a', "protected pg; find_lost pg; status pg '.primary + .node'");
        let [primary, standby] = [0, 1].map(|index| char::from(roles.as_bytes()[index]));
        machines.power_off(primary);
        failures.push(number(&machines, standby, "find_lost pg; longest_gap pg"));
        machines.power_on(primary);
        machines.await_health();
        run(&machines, 'a', "retry 'status pg .diverged[0]'; volume discard-diverged pg --yes");
    }

    let worst = |name, values: Vec<f64>, limit| Measurement {
        name,
        value: values.iter().copied().fold(0.0, f64::max),
        unit: "s",
        target: Target::Below(limit),
        note: format!("worst of {}; median {:.1}", values.len(), median(values)),
    };
    let relative = |name, tps: f64| Measurement {
        name,
        value: tps / local,
        unit: "x",
        target: Target::Above(0.7),
        note: format!("{tps:.0} and {local:.0} transactions per second; medians of {ROUNDS}"),
    };
    vec![
        relative("throughput relative to the class local, interval 1m", default),
        relative("throughput relative to the class local, interval 5s", fast),
        Measurement {
            note: "greatest in a minute".into(),
            ..worst("age of the copy", vec![age], 15.0)
        },
        worst("downtime in a drain", drains, 10.0),
        worst("from the loss of power until queries succeed", failures, 60.0),
    ]
}
