//! Benchmark of `rkubectl build`, compared with buildah on the same Dockerfile and context, and of how a build scales
//! with its context and its nodes. Each time is the wall-clock time of the whole command.

use crate::process::{median, memory_mb, rkubectl_path};
use crate::up::Up;
use crate::{Measurement, Target};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const ROUNDS: usize = 3;
const FILES: usize = 2200;
/// 20 MB in all.
const FILE_BYTES: usize = 9100;
const IMAGE_MB: usize = 500;
pub const BASE_IMAGE: &str = "registry.rkube.local/web:1";

/// Uses nothing that buildah 1.28 rejects.
const DOCKERFILE: &str = r#"FROM registry.rkube.local/web:1 AS build
USER 0
WORKDIR /src
COPY dependencies.txt .
RUN mkdir /dependencies && for name in $(cat dependencies.txt); do echo $name > /dependencies/$name; done
COPY source source
RUN mkdir /out && cat source/*/* | sha256sum > /out/checksum

FROM registry.rkube.local/web:1
ARG VERSION=1
ENV VERSION=$VERSION
COPY --from=build /dependencies /app/dependencies
COPY --from=build /out /app
COPY --chown=1000:1000 source /app/source
EXPOSE 8080
USER 1000
ENTRYPOINT ["sleep", "3600"]
"#;

const COMPOSE_FILE: &str = "services:
  app: {build: ., restart: always, depends_on: [web], stop_grace_period: 0s}
  web: {image: 'registry.rkube.local/web:1', restart: always, stop_grace_period: 0s}
";

/// One command.
#[derive(Clone, Copy)]
struct Run {
    milliseconds: f64,
    peak_mb: f64,
}

/// The medians of a builder for each state of its cache.
struct Times {
    cold: Run,
    unchanged: Run,
    one_file: Run,
}

pub fn all() -> Vec<Measurement> {
    let up = Up::start(1);
    let dir = tempfile::tempdir().expect("a directory");
    let small = dir.path().join("small");
    let large = dir.path().join("large");
    write_context(&small, FILES);
    write_context(&large, 10 * FILES);

    let rkubectl = |args: &[&str]| rkubectl(&up, args);
    let prune = || prune(&up);
    let build = |context: &Path| run(rkubectl(&["build", "-t", "bench"]).arg(context));
    // Pulls the base image.
    build(&small);
    let ours = measure(&small, prune, build);
    let agent_mb = memory_mb(up.agent(), "VmHWM:");
    let scaled = measure(&large, prune, build);
    let scaled_agent_mb = memory_mb(up.agent(), "VmHWM:");

    let compose_up = || run(rkubectl(&["compose", "up", "--detach"]).current_dir(&small));
    compose_up();
    let unchanged_up = median_run((0..2 * ROUNDS).map(|_| compose_up()).collect());
    up.stop();
    let (version, theirs) = buildah(&dir.path().join("buildah"), &small);

    let faster = |name, factor, of: fn(&Times) -> Run| {
        let ours = of(&ours).milliseconds;
        let theirs = of(&theirs).milliseconds;
        let note = format!("{ours:.0} ms; {version}: {theirs:.0} ms");
        Measurement {
            name,
            value: theirs / ours,
            unit: "times",
            target: Target::Above(factor),
            note,
        }
    };
    let slower = |name, of: fn(&Times) -> Run| {
        let small = of(&ours).milliseconds;
        let large = of(&scaled).milliseconds;
        let note = format!("{large:.0} ms for {} files; {small:.0} ms for {FILES}", 10 * FILES);
        Measurement { name, value: large / small, unit: "times", target: Target::Below(10.0), note }
    };
    // The large context has 180 MB more, which neither side may hold in memory.
    let growth = |name, small: f64, large: f64| {
        let note = format!("peak {large:.0} MB; {small:.0} MB for the small context");
        Measurement { name, value: large - small, unit: "MB", target: Target::Below(50.0), note }
    };
    vec![
        faster("cold build, faster than buildah", 2.0, |times| times.cold),
        faster("unchanged build, faster than buildah", 10.0, |times| times.unchanged),
        faster("one changed file, faster than buildah", 2.0, |times| times.one_file),
        slower("tenfold context: cold build", |times| times.cold),
        slower("tenfold context: unchanged build", |times| times.unchanged),
        slower("tenfold context: one changed file", |times| times.one_file),
        growth("tenfold context: more memory in rkubectl", ours.cold.peak_mb, scaled.cold.peak_mb),
        growth("tenfold context: more memory in the agent", agent_mb, scaled_agent_mb),
        Measurement {
            name: "compose up without changes",
            value: unchanged_up.milliseconds,
            unit: "ms",
            target: Target::Below(500.0),
            note: "two services, one of them built".into(),
        },
    ]
}

/// Compares a `COPY` of 22,000 files and 200 MB on two nodes with reading and hashing them once.
pub fn on_two_nodes() -> Vec<Measurement> {
    let up = Up::start(2);
    let dir = tempfile::tempdir().expect("a directory");
    let context = dir.path();
    let files = 10 * FILES;
    write_context(context, files);
    let write =
        |name: &str, content: &[u8]| fs::write(context.join(name), content).expect("a file");
    let build = |source: &str| {
        write("Dockerfile", format!("FROM {BASE_IMAGE}\nCOPY {source} /app\n").as_bytes());
        // Otherwise the build would wait for the writes of the previous one.
        nix::unistd::sync();
        let mut build =
            rkubectl(&up, &["build", "--progress=plain", "--node=node-1", "-t", "bench"]);
        build.arg(context);
        build
    };

    let ms = |mut command: Command| run(&mut command).milliseconds;
    ms(build("dependencies.txt"));
    let [mut floor, mut cold, mut edited, mut copy, mut tls] = [const { Vec::new() }; 5];
    for _ in 0..ROUNDS {
        floor.push(
            run(Command::new("sh").args(["-c", "tar -c source | sha256sum"]).current_dir(context))
                .milliseconds,
        );
        // The second node keeps layers, so all of them must change.
        (0..files).step_by(FILES / 10).for_each(|index| edit(context, index));
        prune(&up);
        cold.push(ms(build("source")));
        for index in (0..files).step_by(files / 5 + 50) {
            edit(context, index);
            edited.push(ms(build("source")));
        }
    }
    let mut content = vec![0; IMAGE_MB * 1_000_000];
    for _ in 0..ROUNDS {
        rand::make_rng::<SmallRng>().fill(&mut content[..]);
        write("large", &content);
        let progress =
            String::from_utf8(build("large").output().expect("a build").stderr).expect("text");
        let sharing = progress.split_once("share the image").and_then(|(_, rest)| {
            rest.split_once("DONE ")?.1.split_once('s')?.0.parse::<f64>().ok()
        });
        assert!(!progress.contains("only node-1"), "{progress}");
        copy.push(1000.0 * sharing.expect(&progress));
        tls.push(crate::requests::tls_transfer_ms(IMAGE_MB));
    }
    up.stop();
    let row = |name, factor, times: Vec<f64>, (of, floor): (&str, &[f64])| {
        let worst = times.iter().copied().fold(0.0, f64::max);
        let floor = median(floor.to_vec());
        let ours = median(times);
        let note = format!("{ours:.0} ms, at worst {worst:.0} ms; {of}: {floor:.0} ms");
        Measurement {
            name,
            value: ours / floor,
            unit: "times",
            target: Target::Below(factor),
            note,
        }
    };
    vec![
        row("two nodes: cold COPY", 4.0, cold, ("tar | sha256sum", &floor)),
        row("two nodes: one changed file", 1.5, edited, ("tar | sha256sum", &floor)),
        row("copy of a 500 MB image to another node", 2.0, copy, ("over TLS", &tls)),
    ]
}

pub fn rkubectl(up: &Up, args: &[&str]) -> Command {
    let mut command = Command::new(rkubectl_path());
    command.env("KUBECONFIG", up.kubeconfig()).env("XDG_CACHE_HOME", digests(up)).args(args);
    command
}

/// Where rkubectl remembers the digests of files.
fn digests(up: &Up) -> PathBuf {
    up.kubeconfig().with_file_name("client-cache")
}

/// Empties the caches of the nodes and of rkubectl.
fn prune(up: &Up) {
    run(&mut rkubectl(up, &["builder", "prune"]));
    let _ = fs::remove_dir_all(digests(up));
}

/// Measures the buildah on PATH with a store of its own. Also returns its name and version.
fn buildah(store: &Path, context: &Path) -> (String, Times) {
    let buildah = |args: &[&str]| {
        let mut command = Command::new("buildah");
        command.arg("--root").arg(store.join("root")).arg("--runroot").arg(store.join("run"));
        command.args(["--storage-driver", "overlay"]).args(args);
        command
    };
    let output = |args: &[&str]| {
        let output = buildah(args).stderr(Stdio::inherit()).output().expect("buildah");
        assert!(output.status.success(), "buildah {args:?} failed");
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    };
    let layout = Path::new(env!("CARGO_MANIFEST_DIR")).join("target/images/web_1");
    let reset = || {
        output(&["rmi", "--all", "--force"]);
        let id = output(&["pull", "--quiet", &format!("oci:{}", layout.display())]);
        output(&["tag", &id, BASE_IMAGE]);
    };
    // The host's network spares buildah a network helper. Its default limits need CAP_SYS_RESOURCE, and it would
    // select crun even on a host that crun rejects.
    let flags = "build --layers --pull-never --network host --runtime runc \
                 --ulimit nofile=1024 --ulimit nproc=1024 -t bench";
    let build = |context: &Path| run(buildah(&Vec::from_iter(flags.split(' '))).arg(context));
    let version =
        output(&["--version"]).split(' ').nth(2).map(|number| format!("buildah {number}"));
    let times = measure(context, reset, build);
    // buildah leaves its store mounted.
    let _ = nix::mount::umount(&store.join("root/overlay"));
    (version.expect("a version"), times)
}

fn measure(context: &Path, reset: impl Fn(), build: impl Fn(&Path) -> Run) -> Times {
    let mut runs: [Vec<Run>; 3] = Default::default();
    for _ in 0..ROUNDS {
        reset();
        runs[0].push(build(context));
        runs[1].push(build(context));
        edit(context, 0);
        runs[2].push(build(context));
    }
    let [cold, unchanged, one_file] = runs.map(median_run);
    Times { cold, unchanged, one_file }
}

fn median_run(runs: Vec<Run>) -> Run {
    let of = |value: fn(&Run) -> f64| median(runs.iter().map(value).collect());
    Run { milliseconds: of(|run| run.milliseconds), peak_mb: of(|run| run.peak_mb) }
}

/// Runs a command, which must succeed.
fn run(command: &mut Command) -> Run {
    let log = tempfile::NamedTempFile::new().expect("a log");
    let output = File::create(log.path()).expect("a log");
    command.stdin(Stdio::null()).stdout(output.try_clone().expect("a log")).stderr(output);
    let began = Instant::now();
    let mut child = command.spawn().expect("a program");
    let mut peak_mb = 0.0_f64;
    loop {
        peak_mb = peak_mb.max(memory_mb(child.id(), "VmHWM:"));
        if let Some(status) = child.try_wait().expect("a child") {
            let milliseconds = began.elapsed().as_secs_f64() * 1000.0;
            assert!(
                status.success(),
                "{command:?}:\n{}",
                fs::read_to_string(log.path()).unwrap_or_default()
            );
            return Run { milliseconds, peak_mb };
        }
        std::thread::sleep(Duration::from_millis(2));
    }
}

fn write_context(context: &Path, files: usize) {
    let mut random = SmallRng::seed_from_u64(files as u64);
    for index in 0..files {
        let path = source_file(context, index);
        fs::create_dir_all(path.parent().expect("a parent")).expect("a directory");
        fs::write(path, text(&mut random)).expect("a file");
    }
    let dependencies = String::from_iter((0..100).map(|index| format!("library-{index}\n")));
    for (name, text) in [
        ("Dockerfile", DOCKERFILE),
        ("compose.yaml", COMPOSE_FILE),
        ("dependencies.txt", &dependencies),
    ] {
        fs::write(context.join(name), text).expect("a file");
    }
}

fn edit(context: &Path, index: usize) {
    fs::write(source_file(context, index), text(&mut rand::make_rng::<SmallRng>()))
        .expect("a file");
}

fn source_file(context: &Path, index: usize) -> PathBuf {
    context.join(format!("source/{}/{index}.txt", index / 50))
}

/// Random letters, which compress to about half.
fn text(random: &mut SmallRng) -> Vec<u8> {
    let mut bytes = vec![0; FILE_BYTES];
    random.fill(&mut bytes[..]);
    bytes.iter().map(|byte| b'a' + byte % 16).collect()
}
