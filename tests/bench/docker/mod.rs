//! Types the same commands for `rkubectl docker` and for a real Docker Engine, in turns.
//!
//! Each time is rkube's median in percent of Docker's.

pub mod floor;
mod resources;

use crate::builds::{BASE_IMAGE, rkubectl};
use crate::process::{median, memory_mb};
use crate::up::Up;
use crate::{Measurement, Target};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rkube_testing::docker::{Engine, PACKAGES_VARIABLE};
use rkube_testing::run::{finish, sh};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const MB: usize = 1_000_000;
const IMAGE: &str = "bench:1";
/// A command that ends at once on SIGTERM.
const IDLE: [&str; 3] = ["sh", "-c", "trap exit TERM; sleep 9999 & wait"];
/// The goal for the commands of daily use, and that for moving bytes.
const HALF: f64 = 50.0;
const EQUAL: f64 = 100.0;

#[derive(Clone, Copy, PartialEq)]
enum Side {
    Rkube,
    Docker,
}

struct Bench {
    up: Up,
    engine: Engine,
    dir: tempfile::TempDir,
    /// By operation: the goal, and the milliseconds of each side.
    samples: Vec<(&'static str, f64, [Vec<f64>; 2])>,
    load_peak_mb: f64,
    /// The results that are not times.
    figures: Vec<Measurement>,
}

fn turns(rounds: usize) -> impl Iterator<Item = (usize, Side)> {
    let orders = [[Side::Rkube, Side::Docker], [Side::Docker, Side::Rkube]];
    (0..rounds).flat_map(move |round| orders[round % 2].map(|side| (round, side)))
}

fn random_file(path: &Path, bytes: usize, seed: usize) {
    let mut content = vec![0; bytes];
    SmallRng::seed_from_u64(seed as u64).fill(&mut content[..]);
    fs::create_dir_all(path.parent().expect("a parent")).expect("a directory");
    fs::write(path, content).expect("a file");
}

fn succeed(command: &mut Command) {
    let output = command.spawn().and_then(|child| child.wait_with_output()).expect("a client");
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}

impl Bench {
    /// Starts both stacks, and gives them the image.
    fn start() -> Self {
        let default = Path::new(env!("CARGO_MANIFEST_DIR")).join("target/docker");
        let packages = std::env::var_os(PACKAGES_VARIABLE).map_or(default, PathBuf::from);
        let dir = tempfile::tempdir().expect("a directory");
        let engine = Engine::start(&packages);
        let up = Up::start(1);
        let bench =
            Bench { up, engine, dir, samples: Vec::new(), load_peak_mb: 0.0, figures: Vec::new() };
        let dockerfile = format!("FROM {BASE_IMAGE}\nUSER 0\nENTRYPOINT []\n");
        fs::write(bench.path("Dockerfile"), dockerfile).expect("a file");
        succeed(&mut bench.command(Side::Rkube, &format!("build -t {IMAGE} .")));
        succeed(&mut bench.command(Side::Rkube, &format!("save -o image.tar {IMAGE}")));
        succeed(&mut bench.command(Side::Docker, "load -i image.tar"));
        bench
    }

    fn finish(self) -> Vec<Measurement> {
        self.up.stop();
        let compare = |(name, goal, sides): (&'static str, f64, [Vec<f64>; 2])| {
            let [ours, theirs] = sides.map(median);
            let note = format!("{ours:.0} ms; Docker: {theirs:.0} ms");
            Measurement {
                name,
                value: 100.0 * ours / theirs,
                unit: "%",
                target: Target::Below(goal),
                note,
            }
        };
        self.samples.into_iter().map(compare).chain(self.figures).collect()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// The output goes to the file `out`.
    fn command(&self, side: Side, line: &str) -> Command {
        let mut command = match side {
            Side::Rkube => rkubectl(&self.up, &["docker"]),
            Side::Docker => self.engine.client(),
        };
        for word in line.split(' ') {
            if word == "IDLE" {
                command.args(IDLE)
            } else {
                command.arg(word)
            };
        }
        let out = File::create(self.path("out")).expect("a file");
        command
            .current_dir(self.dir.path())
            .stdin(Stdio::null())
            .stdout(out)
            .stderr(Stdio::piped());
        command
    }

    fn on_both(&self, line: &str) {
        turns(1).for_each(|(_, side)| succeed(&mut self.command(side, line)));
    }

    fn time(&mut self, name: &'static str, goal: f64, side: Side, line: &str) -> f64 {
        let mut command = self.command(side, line);
        self.record(name, goal, side, || succeed(&mut command))
    }

    /// Returns the milliseconds.
    fn record(
        &mut self,
        name: &'static str,
        goal: f64,
        side: Side,
        operation: impl FnOnce(),
    ) -> f64 {
        // The work that follows the previous command must not count.
        sh("sync");
        std::thread::sleep(Duration::from_millis(200));
        let began = Instant::now();
        operation();
        let milliseconds = began.elapsed().as_secs_f64() * 1000.0;
        self.add_sample(name, goal, side, milliseconds);
        milliseconds
    }

    fn add_sample(&mut self, name: &'static str, goal: f64, side: Side, milliseconds: f64) {
        let known = self.samples.iter().position(|(known, ..)| *known == name);
        let index = known.unwrap_or_else(|| {
            self.samples.push((name, goal, Default::default()));
            self.samples.len() - 1
        });
        self.samples[index].2[side as usize].push(milliseconds);
    }

    fn lifecycle(&mut self) {
        for (_, side) in turns(7) {
            self.time("run --rm true", HALF, side, &format!("run --rm {IMAGE} true"));
        }
        for (_, side) in turns(5) {
            self.time(
                "run -d with a port",
                HALF,
                side,
                &format!("run -d --name one -p 8080:80 {IMAGE} IDLE"),
            );
            for (name, line) in
                [("stop", "stop one"), ("start", "start one"), ("restart", "restart one")]
            {
                self.time(name, HALF, side, line);
            }
            self.time("rm -f", HALF, side, "rm -f one");
        }
        self.on_both(&format!("run --name talker {IMAGE} seq 200000"));
        for (_, side) in turns(3) {
            self.time("logs, 200,000 lines", HALF, side, "logs talker");
        }
    }

    fn streams(&mut self) {
        self.on_both(&format!("run -d --name box {IMAGE} IDLE"));
        for (_, side) in turns(11) {
            self.time("exec true", HALF, side, "exec box true");
            self.time("ps", HALF, side, "ps");
        }
        random_file(&self.path("large"), 200 * MB, 0);
        for (_, side) in turns(5) {
            self.time("cp 200 MB in", EQUAL, side, "cp large box:/large");
            self.time("cp 200 MB out", EQUAL, side, "cp box:/large back");
            succeed(&mut self.command(side, "exec box rm /large"));
            let mut cat = self.command(side, "exec -i box cat");
            cat.stdin(File::open(self.path("large")).expect("a file"));
            self.record("200 MB through exec -i cat", EQUAL, side, || succeed(&mut cat));
            sh(&format!(
                "cd {}; cmp large back && cmp large out && rm back out",
                self.dir.path().display()
            ));
        }
        for file in 0..10_000 {
            random_file(&self.path(&format!("tree/{}/{file}", file / 100)), 2000, file);
        }
        for (round, side) in turns(3) {
            self.time("cp 10,000 files in", EQUAL, side, &format!("cp tree box:/{round}"));
            self.time("cp 10,000 files out", EQUAL, side, &format!("cp box:/{round} copy"));
            fs::remove_dir_all(self.path("copy")).expect("a copy");
        }
    }

    fn many_containers(&mut self) {
        for number in 0..30 {
            self.on_both(&format!("run -d --name c{number} {IMAGE} IDLE"));
        }
        self.memory("memory, 30 containers");
        for (round, side) in turns(5) {
            self.time(
                "run -d, 30 containers",
                HALF,
                side,
                &format!("run -d --name d{round} {IMAGE} IDLE"),
            );
            self.time("ps, 30 containers", HALF, side, "ps");
            self.time("exec true, 30 containers", HALF, side, "exec c0 true");
        }
        for (round, side) in turns(3) {
            let names = Vec::from_iter((0..10).map(|number| format!("c{}", 10 * round + number)));
            self.time("rm -f of 10", HALF, side, &format!("rm -f {}", names.join(" ")));
        }
    }

    fn write_project(&self, size: usize) {
        let service = serde_json::json!({"image": IMAGE, "command": IDLE});
        let services = (0..size).map(|number| (format!("s{number}"), service.clone()));
        let services = serde_json::Map::from_iter(services);
        let file = serde_json::json!({"name": "bench", "services": services});
        fs::write(self.path("compose.yaml"), file.to_string()).expect("a file");
    }

    fn compose(&mut self) {
        self.write_project(3);
        for (_, side) in turns(3) {
            self.time("compose up -d, 3 services", HALF, side, "compose up -d");
            self.time("compose up -d, 3, unchanged", HALF, side, "compose up -d");
            self.time("compose run --rm", HALF, side, "compose run --rm -T s0 true");
            self.time("compose down, 3 services", HALF, side, "compose down");
        }
        self.write_project(30);
        for (_, side) in turns(3) {
            self.time("compose up -d, 30 services", HALF, side, "compose up -d");
            self.time("compose up -d, 30, unchanged", HALF, side, "compose up -d");
            self.time("compose down, 30 services", HALF, side, "compose down");
        }
    }

    fn builds(&mut self) {
        self.build(["build, small, cold", "build, small, cached"], 5, 1);
        self.build(["build, 10,000 files, cold", "build, 10,000 files, cached"], 10_000, 1);
        self.build(["build, 20 RUN steps, cold", "build, 20 RUN steps, cached"], 1, 20);
    }

    /// Each round has new files, so that its first build finds nothing in a cache.
    fn build(&mut self, names: [&'static str; 2], files: usize, steps: usize) {
        for (round, side) in turns(3) {
            let context = format!("context-{files}-{round}");
            if !self.path(&context).exists() {
                for file in 0..files {
                    let path = self.path(&format!("{context}/{}/{file}", file / 100));
                    random_file(&path, 2000, round * files + file);
                }
                let steps = (0..steps).map(|step| format!("RUN cat /app/0/0 >/{step}\n"));
                let dockerfile = format!("FROM {IMAGE}\nCOPY . /app\n{}", String::from_iter(steps));
                fs::write(self.path(&context).join("Dockerfile"), dockerfile).expect("a file");
            }
            for name in names {
                self.time(name, HALF, side, &format!("build -t built {context}"));
            }
        }
    }

    fn images(&mut self) {
        for round in 0..3 {
            self.write_image(round);
            for (_, side) in turns(round + 1).skip(2 * round) {
                let mut load = self.command(side, "load -i image.tar");
                let mut peak_mb = 0.0;
                self.record("load 300 MB", EQUAL, side, || peak_mb = peak_memory(&mut load));
                if side == Side::Rkube {
                    self.load_peak_mb = self.load_peak_mb.max(peak_mb);
                }
                self.time("save 300 MB", EQUAL, side, &format!("save large:{round}"));
            }
        }
    }

    /// Writes `image.tar`, with one layer of files that neither side has.
    fn write_image(&self, round: usize) {
        for file in 0..30 {
            random_file(&self.path(&format!("layer/{file}")), 10 * MB, 100 * round + file);
        }
        let architecture = rkube_cri::oci::Platform::host().architecture;
        let manifest = format!(
            r#"[{{"Config":"config","RepoTags":["large:{round}"],"Layers":["layer.tar"]}}]"#
        );
        fs::write(self.path("manifest.json"), manifest).expect("a file");
        let config = format!(
            r#"{{"architecture":"{architecture}","os":"linux","rootfs":{{"type":"layers","diff_ids":["sha256:%s"]}}}}"#
        );
        let script = format!(
            "tar -cf layer.tar -C layer .; printf '{config}' $(sha256sum <layer.tar | cut -c-64) >config
            tar -cf image.tar manifest.json config layer.tar; rm -r layer layer.tar"
        );
        finish(Command::new("sh").args(["-ec", &script]).current_dir(self.dir.path()), &script)
            .ok();
    }
}

/// Runs a command, and returns its peak of resident memory in MB.
fn peak_memory(command: &mut Command) -> f64 {
    let mut child = command.spawn().expect("a client");
    let mut peak_mb = 0.0_f64;
    while child.try_wait().expect("a child").is_none() {
        peak_mb = peak_mb.max(memory_mb(child.id(), "VmHWM:"));
        std::thread::sleep(Duration::from_millis(10));
    }
    let output = child.wait_with_output().expect("a child");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    peak_mb
}

pub fn commands() -> Vec<Measurement> {
    let mut bench = Bench::start();
    bench.memory("memory, idle");
    bench.lifecycle();
    bench.published_port();
    bench.streams();
    bench.compose();
    bench.builds();
    bench.images();
    bench.many_containers();
    let memory = Measurement {
        name: "the client's memory during that load",
        value: bench.load_peak_mb,
        unit: "MB",
        target: Target::Below(40.0),
        note: String::new(),
    };
    bench.figures.push(memory);
    bench.finish()
}
