//! SHA-256 of many messages, side by side where the processor is faster that way.
//!
//! The hashes are those of the library on every processor. No more than sixteen messages are in memory at a time.

use sha2::block_api::compress256;

use crate::hash::Hash;
use crate::preimage::{SHA256_INITIAL, digest};

/// Messages that are hashed together: the words in a register of AVX-512.
pub(crate) const LANES: usize = 16;

/// The blocks of a padded message.
pub(crate) type Blocks<'m> = &'m [[u8; 64]];

/// The SHA-256 of each item's message, in their order. `write` puts the message into an empty buffer.
pub fn sha256_all<T>(
    items: impl IntoIterator<Item = T>,
    mut write: impl FnMut(T, &mut Vec<u8>),
) -> Vec<Hash> {
    let mut items = items.into_iter();
    let mut hashes = Vec::with_capacity(items.size_hint().0);
    let mut buffers = [const { Vec::new() }; LANES];
    loop {
        let (mut messages, mut count) = ([Blocks::default(); LANES], 0);
        for (buffer, item) in buffers.iter_mut().zip(&mut items) {
            buffer.clear();
            // Preimages are written in small parts, for which a new buffer would grow several times.
            buffer.reserve(3 * 64);
            write(item, buffer);
            messages[count] = padded(buffer);
            count += 1;
        }
        push_hashes(&messages[..count], &mut hashes);
        if count < LANES {
            return hashes;
        }
    }
}

/// Adds the padding of FIPS 180-4 §5.1.1.
fn padded(message: &mut Vec<u8>) -> Blocks<'_> {
    let bits = (8 * message.len() as u64).to_be_bytes();
    message.push(0x80);
    message.resize((message.len() + bits.len()).next_multiple_of(64) - bits.len(), 0);
    message.extend_from_slice(&bits);
    message.as_chunks().0
}

fn push_hashes(messages: &[Blocks<'_>], hashes: &mut Vec<Hash>) {
    #[cfg(target_arch = "x86_64")]
    if let Some(together) = crate::sha_lanes::message_hashes(messages) {
        return hashes.extend(together);
    }
    hashes.extend(messages.iter().map(|blocks| {
        let mut state = SHA256_INITIAL;
        compress256(&mut state, blocks);
        digest(&state)
    }));
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use sha2::{Digest, Sha256};

    use super::*;

    /// Holds each way that this processor has to the library, also those that it would not choose.
    fn compare(messages: &[Vec<u8>]) {
        let expected: Vec<Hash> =
            messages.iter().map(|message| Hash::new(Sha256::digest(message).into())).collect();
        assert_eq!(sha256_all(messages, |message, buffer| buffer.extend_from_slice(message)), expected);
        #[cfg(target_arch = "x86_64")]
        for (messages, expected) in messages.to_vec().chunks_mut(LANES).zip(expected.chunks(LANES)) {
            use crate::sha_lanes::{with_avx2, with_avx512};
            let messages: Vec<Blocks<'_>> = messages.iter_mut().map(padded).collect();
            for hashes in [with_avx512(&messages), with_avx2(&messages)].into_iter().flatten() {
                assert_eq!(hashes, expected);
            }
        }
    }

    #[test]
    fn every_length_is_padded_right() {
        compare(&(0..=255).map(|length| (0..length).collect()).collect::<Vec<_>>());
    }

    #[test]
    fn a_long_message_changes_no_hash_beside_it() {
        compare(&[3, 100_000, 0, 64, 55, 56].map(|length| vec![7; length]));
    }

    proptest! {
        #[test]
        fn each_hash_is_that_of_the_library(messages in vec(vec(any::<u8>(), 0..400), 0..40)) {
            compare(&messages);
        }
    }
}
