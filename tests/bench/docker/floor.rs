//! What containerd alone needs for the pods of a command, in turns with rkube's command and with Docker's.

use super::{Bench, EQUAL, IMAGE, Side, turns};
use crate::Measurement;
use crate::cri::Plain;
use crate::node::{CATCH_UP_DELAY, signal};
use crate::process::block_on;
use std::time::Instant;

const AT_ONCE: usize = 4;
const SERVICES: usize = 30;

/// Starts and removes some containers.
struct Case<'a> {
    containers: usize,
    rounds: usize,
    lines: [&'a str; 2],
    names: [&'static str; 2],
    floors: [&'static str; 2],
}

pub fn measure() -> Vec<Measurement> {
    let mut bench = Bench::start();
    bench.write_project(SERVICES);
    let run = format!("run -d --name one {IMAGE} IDLE");
    bench.beside_floor(&Case {
        containers: 1,
        rounds: 11,
        lines: [&run, "rm -f one"],
        names: ["run -d", "rm -f"],
        floors: ["run -d: containerd alone", "rm -f: containerd alone"],
    });
    bench.beside_floor(&Case {
        containers: SERVICES,
        rounds: 3,
        lines: ["compose up -d", "compose down"],
        names: ["compose up -d, 30 services", "compose down, 30 services"],
        floors: ["up of 30: containerd alone", "down of 30: containerd alone"],
    });
    bench.finish()
}

impl Bench {
    fn beside_floor(&mut self, case: &Case<'_>) {
        for (_, side) in turns(case.rounds) {
            let commands =
                [0, 1].map(|step| self.time(case.names[step], EQUAL, side, case.lines[step]));
            let floors =
                if side == Side::Rkube { self.plain_calls(case.containers) } else { commands };
            for (name, milliseconds) in case.floors.into_iter().zip(floors) {
                self.add_sample(name, EQUAL, side, milliseconds);
            }
        }
    }

    /// The milliseconds to start pods and to remove them. The agent is suspended, because it would remove them itself.
    fn plain_calls(&self, count: usize) -> [f64; 2] {
        // It may still be removing the pods of the last command.
        std::thread::sleep(CATCH_UP_DELAY * 5);
        signal(self.up.agent(), "-STOP");
        let durations = block_on(async {
            let plain = Plain::new(&self.up.containerd(), self.up.cgroup()).await;
            let began = Instant::now();
            let pods = plain.up_all(count, AT_ONCE).await;
            let start = began.elapsed();
            plain.down_all(pods).await;
            [start, began.elapsed() - start]
        });
        signal(self.up.agent(), "-CONT");
        std::thread::sleep(CATCH_UP_DELAY);
        durations.map(|duration| duration.as_secs_f64() * 1000.0)
    }
}
