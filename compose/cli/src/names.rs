//! Docker's names and IDs. The random ones need to be distinct, but not unpredictable.

use rkube_cli::error::{Error, Result};
use sha2::{Digest, Sha256};
use std::hash::{BuildHasher, RandomState};

const ADJECTIVES: &str = "amber bold brave bright calm clever eager fair gentle golden happy jolly keen kind lively \
                          lucky merry nimble noble patient proud quick quiet rapid silver steady sunny swift tidy \
                          vivid warm wise";
const ANIMALS: &str = "badger beaver bison crane dolphin falcon ferret finch gecko heron ibis jaguar koala lemur lynx \
                       marmot newt otter owl panda puffin quail raven robin salmon seal swan tapir turtle walrus wren \
                       zebra";

/// The digits of an ID in a table.
pub const SHORT_ID_DIGITS: usize = 12;

fn random_number() -> u64 {
    RandomState::new().hash_one(())
}

/// 64 hexadecimal digits.
pub fn random_id() -> String {
    rkube_api::hex(&Sha256::digest(random_number().to_le_bytes()))
}

/// The ID of something that a text identifies, in the same form.
pub fn hashed_id(identity: &str) -> String {
    rkube_api::hex(&Sha256::digest(identity))
}

/// A name such as `brave_otter_17`.
pub fn random_name() -> String {
    let pick = |words: &'static str| {
        let words = Vec::from_iter(words.split(' '));
        words[random_number() as usize % words.len()]
    };
    format!("{}_{}_{}", pick(ADJECTIVES), pick(ANIMALS), random_number() % 100)
}

pub fn short_id(id: &str) -> &str {
    let digits = id.strip_prefix("sha256:").unwrap_or(id);
    digits.get(..SHORT_ID_DIGITS).unwrap_or(digits)
}

/// Whether Docker accepts a name for a container, a volume or a network.
pub fn is_valid_name(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "_.-".contains(c);
    name.len() >= 2
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(is_allowed)
}

pub fn check_name(kind: &str, name: &str) -> Result<()> {
    if is_valid_name(name) {
        return Ok(());
    }
    Err(Error::msg(format!(
        "invalid {kind} name {name:?}: only [a-zA-Z0-9][a-zA-Z0-9_.-]+ is allowed"
    )))
}
