//! The operator of [`rkube_testing::volumes`] on fake nodes.

mod accidents;
mod objects;
mod pods;
mod second_cluster;
mod world;

use parking_lot::Mutex;
use rkube_testing::volumes::{Counts, Operator};
use std::ops::Range;
use world::FakeWorld;

const STEPS: usize = 25;
const DEFAULT_SEEDS: Range<u64> = 0..5;

/// `RKUBE_VOLUME_SEEDS` is a count, or a range such as `17..18`. A single seed prints its steps.
fn seeds() -> Range<u64> {
    let Ok(text) = std::env::var("RKUBE_VOLUME_SEEDS") else { return DEFAULT_SEEDS };
    let (start, end) = text.split_once("..").unwrap_or(("0", &text));
    let parse = |number: &str| number.parse().expect("a count or a range of seeds");
    parse(start)..parse(end)
}

#[test]
fn random_operations_lose_no_data() {
    let remaining = Mutex::new(seeds());
    let next_seed = || remaining.lock().next();
    let totals = Mutex::new(Counts::new());
    let failures = Mutex::new(Vec::new());
    let is_verbose = seeds().count() == 1;
    let work = || {
        while let Some(seed) = next_seed() {
            match Operator::run(&mut FakeWorld::start(seed), seed, is_verbose, |count| {
                count < STEPS
            }) {
                Ok(counts) => {
                    println!("seed {seed} passed");
                    for (name, count) in counts {
                        *totals.lock().entry(name).or_default() += count;
                    }
                }
                Err(failure) => {
                    eprintln!("FAILED {failure}");
                    failures.lock().push(seed);
                }
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().unwrap().get() {
            scope.spawn(work);
        }
    });
    println!("seeds {:?}: {:#?}", seeds(), totals.into_inner());
    let failures = failures.into_inner();
    assert!(failures.is_empty(), "these seeds failed: {failures:?}");
}
