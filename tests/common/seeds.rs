//! Runs fuzz targets on their seeds in `fuzz/seeds`, and on mutations of them.

use std::path::Path;

/// A target's name in `fuzz/`, and its function.
pub type Target = (&'static str, fn(&[u8]));

/// Runs each target on its seeds and on `RKUBE_MUTATIONS` mutations (default 200).
pub fn check(targets: &[Target]) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fuzz");
    let rounds = std::env::var("RKUBE_MUTATIONS").ok().and_then(|n| n.parse().ok());
    let rounds: u64 = rounds.unwrap_or(200);
    for (name, run) in targets {
        let target = root.join(format!("targets/{name}.rs"));
        assert!(target.exists(), "{} is missing", target.display());
        let seeds = read(&root.join("seeds").join(name));
        seeds.iter().for_each(|seed| run(seed));
        for round in 1..=rounds {
            let mut random = Random(round.wrapping_mul(0x9e37_79b9_7f4a_7c15));
            let mut bytes = seeds[random.below(seeds.len())].clone();
            for _ in 0..=random.below(6) {
                mutate(&mut bytes, &seeds, &mut random);
            }
            let outcome = std::panic::catch_unwind(|| run(&bytes));
            assert!(outcome.is_ok(), "{name}, round {round}: {}", bytes.escape_ascii());
        }
    }
}

fn read(directory: &Path) -> Vec<Vec<u8>> {
    let entries = std::fs::read_dir(directory).expect("a directory of seeds");
    let mut files: Vec<_> = entries.flatten().map(|file| file.path()).collect();
    files.sort();
    assert!(!files.is_empty(), "{} is empty", directory.display());
    files.iter().map(|file| std::fs::read(file).expect("a seed")).collect()
}

struct Random(u64);

impl Random {
    fn below(&mut self, n: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 16) as usize % n.max(1)
    }
}

fn mutate(bytes: &mut Vec<u8>, seeds: &[Vec<u8>], random: &mut Random) {
    const WORDS: &[&str] = &[
        "null",
        "{}",
        "[]",
        "\"\"",
        "0",
        "-1",
        "1e9",
        "true",
        "\u{0}",
        "\n",
        "  ",
        ":",
        "-",
        "*a",
        "&a",
        "$patch",
        "metadata",
        "9223372036854775808",
        "\u{fffd}",
        "é",
        "%2f",
        "..",
        "/",
        ",",
    ];
    let at = random.below(bytes.len() + 1);
    let end = (at + random.below(8)).min(bytes.len());
    match random.below(5) {
        0 if at < bytes.len() => bytes[at] ^= 1 << random.below(8),
        1 => drop(bytes.drain(at..end)),
        2 => {
            let word = WORDS[random.below(WORDS.len())].bytes();
            drop(bytes.splice(at..end, word));
        }
        3 => {
            let again: Vec<u8> = bytes[at..end].repeat(random.below(4) + 1);
            drop(bytes.splice(at..at, again));
        }
        _ => {
            let other = &seeds[random.below(seeds.len())];
            let from = random.below(other.len());
            let to = (from + random.below(40)).min(other.len());
            drop(bytes.splice(at..end, other[from..to].iter().copied()));
        }
    }
}
