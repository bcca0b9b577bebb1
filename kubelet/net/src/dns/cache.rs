//! Caches upstream responses for their TTL. Negative responses are cached too, because a pod first tries each external
//! name in all its search domains.

use super::message::{Code, Question, UpstreamResponse};
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// The maximum TTL in seconds, so that upstream changes are seen soon.
const MAX_TTL: u32 = 30;
/// Entries are small and expire within seconds.
const MAX_ENTRIES: usize = 4096;

#[derive(Debug)]
struct Entry {
    response: Vec<u8>,
    /// The offsets of the records' TTL fields.
    ttl_offsets: Vec<usize>,
    since: Instant,
    ttl: Duration,
}

/// Recent upstream responses.
#[derive(Debug, Default)]
pub struct Cache {
    entries: HashMap<Vec<u8>, Entry>,
}

impl Cache {
    /// The cached response to `question`, which was parsed from `message`, with its TTLs reduced by its age.
    pub fn get(&self, question: &Question, message: &[u8], now: Instant) -> Option<Vec<u8>> {
        let entry = self.entries.get(&question.cache_key(message))?;
        let age = now.saturating_duration_since(entry.since);
        if age >= entry.ttl {
            return None;
        }
        let mut response = entry.response.clone();
        question.put_into(message, &mut response);
        for at in &entry.ttl_offsets {
            let time: &mut [u8; 4] = response[*at..].first_chunk_mut()?;
            let left = u64::from(u32::from_be_bytes(*time)).saturating_sub(age.as_secs());
            *time = u32::try_from(left).unwrap_or(u32::MAX).to_be_bytes();
        }
        Some(response)
    }

    /// Stores a response if it is cacheable.
    pub fn put(&mut self, question: &Question, message: &[u8], response: &[u8], now: Instant) {
        let Some(foreign) = UpstreamResponse::read(response) else { return };
        let is_definitive = [Code::NoError as u16, Code::NameError as u16].contains(&foreign.code);
        if !is_definitive || foreign.is_truncated {
            return;
        }
        let Some(ttl @ 1..) = foreign.ttl else { return };
        if self.entries.len() >= MAX_ENTRIES {
            self.entries.retain(|_, kept| now.saturating_duration_since(kept.since) < kept.ttl);
        }
        if self.entries.len() >= MAX_ENTRIES {
            self.entries.clear();
        }
        let ttl = Duration::from_secs(ttl.min(MAX_TTL).into());
        let kept =
            Entry { response: response.into(), ttl_offsets: foreign.ttl_offsets, since: now, ttl };
        self.entries.insert(question.cache_key(message), kept);
    }

    pub fn clear(&mut self) {
        self.entries.clear();
    }
}
