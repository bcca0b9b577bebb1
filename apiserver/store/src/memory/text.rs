//! Compressed in-memory storage of an object's JSON. Most objects of a large cluster are replicas that differ in a
//! twentieth of their bytes, so a text is stored as its difference from a similar base text: an LZ4 block with the base
//! as the dictionary. Decompressing it costs about as much as copying it twice.
//!
//! The log, snapshots and the state's hash use the whole text, so members need not agree on what is shared.

use bytes::Bytes;
use lz4_flex::block;
use parking_lot::Mutex;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::ops::RangeInclusive;
use std::sync::{Arc, Weak};

/// The lengths of texts that are compressed. Shorter texts save little, and in longer ones LZ4 cannot reach back into
/// the dictionary.
const SHARED_LENGTHS: RangeInclusive<usize> = 256..=32 << 10;
/// A text that does not shrink by this factor is stored uncompressed and becomes the new base of its group.
const MIN_COMPRESSION_RATIO: usize = 4;

/// Groups that hash to the same slot evict each other, which only costs memory.
const SLOTS: usize = 1 << 14;
/// The first slots are reserved for confidential texts. The journal copies bases, so no other text may use theirs.
const CONFIDENTIAL_SLOTS: usize = SLOTS / 8;
/// The newest base of each group. A base is freed when no text refers to it.
static BASES: Mutex<[Option<Weak<Bytes>>; SLOTS]> = Mutex::new([const { None }; SLOTS]);

/// A JSON text, stored whole or as its difference from a shared base.
#[derive(Debug)]
pub(crate) struct Text {
    base: Arc<Bytes>,
    /// None if the text is the base itself.
    difference: Option<Box<[u8]>>,
    len: usize,
}

impl Text {
    /// Stores a text. Texts of the same `group` are expected to be similar.
    pub(crate) fn new(group: impl Hash, is_confidential: bool, whole: Bytes) -> Self {
        let len = whole.len();
        if !SHARED_LENGTHS.contains(&len) {
            return Text { base: Arc::new(whole), difference: None, len };
        }
        let slots = if is_confidential { 0..CONFIDENTIAL_SLOTS } else { CONFIDENTIAL_SLOTS..SLOTS };
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(group) as usize;
        let slot = slots.start + hash % slots.len();
        let newest = BASES.lock()[slot].as_ref().and_then(Weak::upgrade);
        // A short text must not keep a long base in memory.
        if let Some(base) = newest.filter(|base| base.len() <= MIN_COMPRESSION_RATIO * len) {
            let difference = block::compress_with_dict(&whole, &base);
            if difference.len() * MIN_COMPRESSION_RATIO <= len {
                return Text { base, difference: Some(difference.into()), len };
            }
        }
        let base = Arc::new(whole);
        BASES.lock()[slot] = Some(Arc::downgrade(&base));
        Text { base, difference: None, len }
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// The base, and the LZ4 block that has it as the dictionary unless the text is the base.
    pub(crate) fn parts(&self) -> (&Arc<Bytes>, Option<&[u8]>) {
        (&self.base, self.difference.as_deref())
    }

    /// Returns the original text.
    pub(crate) fn whole(&self) -> Bytes {
        if self.difference.is_none() {
            return Bytes::clone(&self.base);
        }
        let mut whole = Vec::with_capacity(self.len);
        self.append_to(&mut whole);
        whole.into()
    }

    pub(crate) fn append_to(&self, out: &mut Vec<u8>) {
        let Some(difference) = &self.difference else { return out.extend_from_slice(&self.base) };
        let start = out.len();
        out.resize(start + self.len, 0);
        block::decompress_into_with_dict(difference, &mut out[start..], &self.base)
            .expect("the block was made from a text of this length with this dictionary");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::splitmix;
    use proptest::prelude::*;

    /// Incompressible bytes.
    fn noise(mut seed: u64, len: usize) -> Vec<u8> {
        (0..len).map(|_| splitmix::next(&mut seed) as u8).collect()
    }

    /// Tries several families, because a concurrent test may evict the base from its slot.
    fn share_a_base(first: &[u8], second: &[u8]) -> bool {
        (0..8).any(|family| {
            let [a, b] =
                [first, second].map(|t| Text::new(("test", family), false, t.to_vec().into()));
            Arc::ptr_eq(&a.base, &b.base)
        })
    }

    #[test]
    fn only_similar_texts_share_a_base() {
        let first = noise(1, 4000);
        assert!(share_a_base(&first, &[&first[..100], b"another name", &first[110..]].concat()));
        assert!(!share_a_base(&first, &[&first[..2000], &noise(2, 2000)].concat()));
        assert!(!share_a_base(&first, &first[..800]), "it would keep five times its length");
    }

    #[test]
    fn a_confidential_text_is_not_the_base_of_another() {
        let whole = Bytes::from(noise(5, 1000));
        let [secret, other] = [true, false].map(|flag| Text::new("same", flag, whole.clone()));
        assert!(!Arc::ptr_eq(&secret.base, &other.base));
    }

    #[test]
    fn a_base_is_freed_with_its_last_text() {
        let texts = [(); 2].map(|()| Text::new("going", false, noise(3, 1000).into()));
        let bases = texts.each_ref().map(|text| Arc::downgrade(&text.base));
        drop(texts);
        assert!(bases.iter().all(|base| base.upgrade().is_none()));
    }

    proptest! {
        #[test]
        fn every_text_round_trips(
            len in prop_oneof![0..3000usize, 32_000..34_000usize],
            edits in prop::collection::vec((any::<usize>(), 0..300usize, 0..300usize), 1..8),
        ) {
            let mut whole = noise(4, len);
            let mut kept = Vec::new();
            for (at, removed, added) in edits {
                let at = at % (whole.len() + 1);
                whole.splice(at..whole.len().min(at + removed), noise(at as u64, added));
                kept.push((Text::new("edited", false, whole.clone().into()), whole.clone()));
            }
            for (text, whole) in kept {
                let mut appended = vec![7];
                text.append_to(&mut appended);
                prop_assert_eq!(&appended[1..], &whole[..]);
                prop_assert_eq!((text.len(), text.whole()), (whole.len(), whole.into()));
            }
        }
    }
}
