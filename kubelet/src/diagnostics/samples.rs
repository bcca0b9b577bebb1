//! Facts about containers that can be read only at the moment of a kill or a failure.

use parking_lot::Mutex;
use std::collections::VecDeque;

const MAX_SAMPLES: usize = 256;

/// The most recent samples by the ID of their container or probe, oldest first.
pub struct Samples<T>(Mutex<VecDeque<(String, T)>>);

impl<T> Default for Samples<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T: Clone> Samples<T> {
    pub fn record(&self, id: &str, sample: T) {
        let mut samples = self.0.lock();
        samples.retain(|(known, _)| known != id);
        if samples.len() == MAX_SAMPLES {
            samples.pop_front();
        }
        samples.push_back((id.to_owned(), sample));
    }

    pub fn get(&self, id: &str) -> Option<T> {
        self.0.lock().iter().find(|(known, _)| known == id).map(|(_, sample)| sample.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_samples_are_dropped() {
        let samples = Samples::default();
        (0..=MAX_SAMPLES).for_each(|id| samples.record(&id.to_string(), ()));
        assert!(samples.get("0").is_none() && samples.get("1").is_some());
    }
}
