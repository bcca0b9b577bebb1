//! Caches upstream responses for their TTL. Negative responses are cached too, because a pod first tries each external
//! name in all its search domains.

use super::message::{Code, Foreign, Question};
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// The maximum TTL in seconds, so that upstream changes are seen soon.
const LONGEST: u32 = 30;
/// Entries are small and expire within seconds.
const ROOM: usize = 4096;

#[derive(Debug)]
struct Kept {
    answer: Vec<u8>,
    /// The offsets of the records' TTL fields.
    times: Vec<usize>,
    since: Instant,
    ttl: Duration,
}

/// Recent upstream responses.
#[derive(Debug, Default)]
pub struct Cache {
    answers: HashMap<Vec<u8>, Kept>,
}

impl Cache {
    /// The cached response to `question`, which was parsed from `message`, with its TTLs reduced by its age.
    pub fn get(&self, question: &Question, message: &[u8], now: Instant) -> Option<Vec<u8>> {
        let kept = self.answers.get(&question.essence(message))?;
        let age = now.saturating_duration_since(kept.since);
        if age >= kept.ttl {
            return None;
        }
        let mut answer = kept.answer.clone();
        question.put_into(message, &mut answer);
        for at in &kept.times {
            let time: &mut [u8; 4] = answer[*at..].first_chunk_mut()?;
            let left = u64::from(u32::from_be_bytes(*time)).saturating_sub(age.as_secs());
            *time = u32::try_from(left).unwrap_or(u32::MAX).to_be_bytes();
        }
        Some(answer)
    }

    /// Stores a response if it is cacheable.
    pub fn put(&mut self, question: &Question, message: &[u8], answer: &[u8], now: Instant) {
        let Some(foreign) = Foreign::read(answer) else { return };
        let says_what_is = [Code::NoError as u16, Code::NameError as u16].contains(&foreign.code);
        let Some(ttl @ 1..) = foreign.ttl.filter(|_| says_what_is && !foreign.is_cut) else {
            return;
        };
        if self.answers.len() >= ROOM {
            self.answers.retain(|_, kept| now.saturating_duration_since(kept.since) < kept.ttl);
        }
        if self.answers.len() >= ROOM {
            self.answers.clear();
        }
        let ttl = Duration::from_secs(ttl.min(LONGEST).into());
        let kept = Kept { answer: answer.into(), times: foreign.times, since: now, ttl };
        self.answers.insert(question.essence(message), kept);
    }

    pub fn clear(&mut self) {
        self.answers.clear();
    }
}
