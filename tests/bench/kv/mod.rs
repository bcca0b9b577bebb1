//! Compares the replicated store with etcd at the key-value layer: three members each on loopback, etcd's gRPC API,
//! mutual TLS everywhere, one cipher suite. Both clusters stay up during a run and alternate with the disk baseline, so
//! that noise affects all equally.
//!
//! Every client has a dedicated connection, as in `etcdctl check perf`. A single client connects to the leader; many
//! clients are spread over the members, and 64 are also run against the leader. Each puts 1 KiB values under new keys.
//! CPU is the sum over all members.
//!
//! Creates through three API servers are a separate group, `creates-members`.

mod client;
mod cluster;
mod floor;
mod load;
pub mod server;
mod table;
pub mod tls;

use crate::Target;
use bytes::Bytes;
use cluster::{Cluster, Kind, etcd_version};
use floor::Floor;
use load::{PutTarget, Puts, put};
use std::ops::Range;
use std::time::Duration;
use table::Row;

type BoxError = Box<dyn std::error::Error + Send + Sync>;

const VALUE_BYTES: usize = 1024;
const PREFIX: &str = "/registry/configmaps/default/key-";
const KINDS: [Kind; 2] = [Kind::Etcd, Kind::Rkube];

/// How many times each load runs.
const ROUNDS: usize = 4;
const WARMUP_PUTS: usize = 2000;
const FLOOR_TIME: Duration = Duration::from_millis(500);

/// The target: this many times etcd's put rate, and this many times less CPU per put.
const TARGET_SPEEDUP: f64 = 3.0;

/// A load, with its number of puts per round.
struct Load {
    clients: usize,
    at: PutTarget,
    puts: usize,
}

const LOADS: [Load; 4] = [
    Load { clients: 1, at: PutTarget::Leader, puts: 500 },
    Load { clients: 64, at: PutTarget::Leader, puts: 8000 },
    Load { clients: 64, at: PutTarget::All, puts: 8000 },
    Load { clients: 256, at: PutTarget::All, puts: 8000 },
];

fn key(index: usize) -> Bytes {
    format!("{PREFIX}{index:08}").into()
}

/// Returns a distinct value for each key.
fn value(index: usize) -> Bytes {
    let mut value = format!("{index:08}").into_bytes();
    value.resize(VALUE_BYTES, b'x');
    value.into()
}

fn block_on(work: impl Future<Output = Result<Vec<Row>, BoxError>>) {
    let members = server::MEMBERS;
    println!(
        "three members of {}, {members} of rkube; values of 1 KiB; TLS 1.3, AES-128-GCM; one connection per \
         client",
        etcd_version()
    );
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let rows = runtime.expect("a runtime").block_on(work).expect("two clusters");
    table::heading();
    rows.iter().for_each(Row::print);
}

/// The results of one load over all rounds.
#[derive(Default)]
struct LoadResults {
    /// The duration of each batch of the disk baseline, in microseconds.
    floor: Vec<f64>,
    /// In the order of [`KINDS`].
    puts: [Puts; 2],
}

/// Measures put throughput, latency and CPU cost, with one client and with many.
pub fn puts() {
    block_on(async {
        let dir = tempfile::tempdir()?;
        let mut floor = Floor::new(dir.path())?;
        let clusters = [Cluster::start(KINDS[0]).await?, Cluster::start(KINDS[1]).await?];
        for cluster in &clusters {
            put(cluster, 64, PutTarget::All, 0..WARMUP_PUTS).await?;
        }
        let mut results: [LoadResults; 4] = Default::default();
        let mut next = WARMUP_PUTS;
        for _ in 0..ROUNDS {
            for (load, result) in LOADS.iter().zip(&mut results) {
                let keys: Range<usize> = next..next + load.puts;
                next = keys.end;
                result.floor.extend(floor.batches(load.clients, FLOOR_TIME)?);
                for (cluster, puts) in clusters.iter().zip(&mut result.puts) {
                    puts.add(put(cluster, load.clients, load.at, keys.clone()).await?);
                }
            }
        }
        for cluster in &clusters {
            check_all_keys_exist(cluster, next).await?;
        }
        Ok(LOADS.iter().zip(results).flat_map(|(load, result)| load_rows(load, result)).collect())
    });
}

/// Checks that every key exists, since every put was acknowledged.
async fn check_all_keys_exist(cluster: &Cluster, keys: usize) -> Result<(), BoxError> {
    for index in 0..cluster.len() {
        let count = cluster.connect(index).await?.count(PREFIX.as_bytes()).await?;
        assert_eq!(count, keys, "keys on member {index}");
    }
    Ok(())
}

fn percentile(sorted: &[f64], percent: usize) -> f64 {
    sorted[(sorted.len() - 1) * percent / 100]
}

fn load_rows(load: &Load, mut result: LoadResults) -> Vec<Row> {
    result.floor.sort_by(f64::total_cmp);
    for puts in &mut result.puts {
        puts.latencies.sort_by(f64::total_cmp);
    }
    let [etcd, rkube] = &result.puts;
    let one = load.clients == 1;
    let aimed = load.clients == 64;
    let batch = result.floor.iter().sum::<f64>() / result.floor.len() as f64;
    let floor = |percent| percentile(&result.floor, percent);
    let row = |name: String, unit, floor, value: &dyn Fn(&Puts) -> f64, goal: Option<Target>| Row {
        name,
        unit,
        floor,
        etcd: value(etcd),
        rkube: value(rkube),
        goal,
        note: String::new(),
    };
    let who = match (load.clients, load.at) {
        (1, _) => "1 client".to_owned(),
        (clients, PutTarget::Leader) => format!("{clients} clients at the leader"),
        (clients, PutTarget::All) => format!("{clients} clients"),
    };
    let rate = load.clients as f64 * 1e6 / batch;
    let more = aimed.then(|| Target::Above(etcd.rate() * TARGET_SPEEDUP));
    let quick = one.then(|| Target::Below(2.0 * floor(50) + 100.0));
    let cheap = aimed.then(|| Target::Below(etcd.cpu_each() / TARGET_SPEEDUP));
    let p50 = |puts: &Puts| percentile(&puts.latencies, 50);
    let p99 = |puts: &Puts| percentile(&puts.latencies, 99);
    let mut cpu = row("  CPU per put, all members".into(), "µs", None, &Puts::cpu_each, cheap);
    cpu.note =
        format!("the clients' own: {:.0} and {:.0}", etcd.own_cpu_each(), rkube.own_cpu_each());
    vec![
        row(format!("durable puts, {who}"), "/s", Some(rate), &Puts::rate, more),
        row("  p50".into(), "µs", Some(floor(50)), &p50, quick),
        row("  p99".into(), "µs", Some(floor(99)), &p99, None),
        cpu,
    ]
}
