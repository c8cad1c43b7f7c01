//! Nodes of the Merkle tree, hashed side by side with the SHA instructions of x86-64.
//!
//! A round of SHA-256 waits for the one before, so one hash leaves the processor partly idle. `sha2` hashes one message at a
//! time; here the rounds of two nodes alternate. The only message is that of [`crate::node_hash`], to which the tests hold
//! every result. It refuses to run on a processor without these instructions.

use std::arch::x86_64::{
    __m128i, _mm_add_epi32, _mm_alignr_epi8, _mm_cvtsi128_si64, _mm_extract_epi64, _mm_set_epi32,
    _mm_set_epi64x, _mm_sha256msg1_epu32, _mm_sha256msg2_epu32, _mm_sha256rnds2_epu32, _mm_shuffle_epi8,
    _mm_shuffle_epi32, _mm_unpackhi_epi64, _mm_unpacklo_epi64,
};

use crate::hash::Hash;
use crate::preimage::{NODE_DOMAIN, SHA256_INITIAL};

/// Nodes whose rounds alternate. The state and the words of a third one would not fit the sixteen registers.
const NODES_COUNT: usize = 2;

/// The constants of the rounds (FIPS 180-4 §4.2.2), four at a time.
pub(crate) const ROUND_CONSTANTS: [[u32; 4]; 16] = [
    [0x428a_2f98, 0x7137_4491, 0xb5c0_fbcf, 0xe9b5_dba5],
    [0x3956_c25b, 0x59f1_11f1, 0x923f_82a4, 0xab1c_5ed5],
    [0xd807_aa98, 0x1283_5b01, 0x2431_85be, 0x550c_7dc3],
    [0x72be_5d74, 0x80de_b1fe, 0x9bdc_06a7, 0xc19b_f174],
    [0xe49b_69c1, 0xefbe_4786, 0x0fc1_9dc6, 0x240c_a1cc],
    [0x2de9_2c6f, 0x4a74_84aa, 0x5cb0_a9dc, 0x76f9_88da],
    [0x983e_5152, 0xa831_c66d, 0xb003_27c8, 0xbf59_7fc7],
    [0xc6e0_0bf3, 0xd5a7_9147, 0x06ca_6351, 0x1429_2967],
    [0x27b7_0a85, 0x2e1b_2138, 0x4d2c_6dfc, 0x5338_0d13],
    [0x650a_7354, 0x766a_0abb, 0x81c2_c92e, 0x9272_2c85],
    [0xa2bf_e8a1, 0xa81a_664b, 0xc24b_8b70, 0xc76c_51a3],
    [0xd192_e819, 0xd699_0624, 0xf40e_3585, 0x106a_a070],
    [0x19a4_c116, 0x1e37_6c08, 0x2748_774c, 0x34b0_bcb5],
    [0x391c_0cb3, 0x4ed8_aa4a, 0x5b9c_ca4f, 0x682e_6ff3],
    [0x748f_82ee, 0x78a5_636f, 0x84c8_7814, 0x8cc7_0208],
    [0x90be_fffa, 0xa450_6ceb, 0xbef9_a3f7, 0xc671_78f2],
];

/// The working variables as the instructions take them: a, b, e, f and c, d, g, h, each with the first one highest.
type State = [__m128i; 2];

/// The sixteen words of a block.
type Block = [__m128i; 4];

/// The [`crate::node_hash`] of each pair; none if the processor lacks the instructions.
pub(crate) fn node_hashes(pairs: &[[Hash; 2]]) -> Option<Vec<Hash>> {
    let is_able = is_x86_feature_detected!("sha") && is_x86_feature_detected!("sse4.1");
    #[allow(unsafe_code, reason = "only a look at the processor can tell that the function may be called")]
    // SAFETY: the processor has both features that the function asks for.
    is_able.then(|| unsafe { in_twos(pairs) })
}

#[target_feature(enable = "sha,sse4.1")]
fn in_twos(pairs: &[[Hash; 2]]) -> Vec<Hash> {
    let mut hashes = Vec::with_capacity(pairs.len());
    let (full, rest) = pairs.as_chunks::<NODES_COUNT>();
    for pairs in full {
        hashes.extend(side_by_side(pairs));
    }
    for pair in rest {
        hashes.push(side_by_side(&[*pair; NODES_COUNT])[0]);
    }
    hashes
}

#[target_feature(enable = "sha,sse4.1")]
fn side_by_side([one, other]: &[[Hash; 2]; NODES_COUNT]) -> [Hash; NODES_COUNT] {
    let [a, b, c, d, e, f, g, h] = SHA256_INITIAL;
    let initial = [words([f, e, b, a]), words([h, g, d, c])];
    let (one, other) = (blocks(one), blocks(other));
    let states = compress([initial; NODES_COUNT], [one[0], other[0]]);
    let [one, other] = compress(states, [one[1], other[1]]);
    [digest(one), digest(other)]
}

/// The padded message (FIPS 180-4 §5.1.1): the 11 bytes of the domain shift the children, so each register is cut from two parts.
#[target_feature(enable = "sha,sse4.1")]
fn blocks([left, right]: &[Hash; 2]) -> [Block; 2] {
    const GAP: i32 = 16 - NODE_DOMAIN.len() as i32;
    const BITS: u32 = 8 * (NODE_DOMAIN.len() as u32 + 64);
    let mut domain = [0; 16];
    domain[GAP as usize..].copy_from_slice(NODE_DOMAIN);
    let (left, right) = (left.as_bytes().as_chunks().0, right.as_bytes().as_chunks().0);
    let parts = [
        bytes(domain),
        bytes(left[0]),
        bytes(left[1]),
        bytes(right[0]),
        bytes(right[1]),
        words([0x80, 0, 0, 0]),
    ];
    let at = |part: usize| big_endian(_mm_alignr_epi8::<GAP>(parts[part + 1], parts[part]));
    [[at(0), at(1), at(2), at(3)], [at(4), words([0; 4]), words([0; 4]), words([0, 0, 0, BITS])]]
}

/// One block of each node (FIPS 180-4 §6.2.2).
#[target_feature(enable = "sha,sse4.1")]
#[inline]
fn compress(before: [State; NODES_COUNT], mut blocks: [Block; NODES_COUNT]) -> [State; NODES_COUNT] {
    let mut states = before;
    let mut rounds = |blocks: &[Block; NODES_COUNT], at: usize, constants: [u32; 4]| {
        for ([abef, cdgh], block) in states.iter_mut().zip(blocks) {
            let input = _mm_add_epi32(block[at], words(constants));
            *cdgh = _mm_sha256rnds2_epu32(*cdgh, *abef, input);
            *abef = _mm_sha256rnds2_epu32(*abef, *cdgh, _mm_shuffle_epi32::<0b1110>(input));
        }
    };
    let (first, later) = ROUND_CONSTANTS.split_at(4);
    for (at, constants) in first.iter().enumerate() {
        rounds(&blocks, at, *constants);
    }
    for constants in later.as_chunks::<4>().0 {
        for (at, constants) in constants.iter().enumerate() {
            for block in &mut blocks {
                let word = |ahead: usize| block[(at + ahead) % 4];
                let sum = _mm_add_epi32(
                    _mm_sha256msg1_epu32(word(0), word(1)),
                    _mm_alignr_epi8::<4>(word(3), word(2)),
                );
                block[at] = _mm_sha256msg2_epu32(sum, word(3));
            }
            rounds(&blocks, at, *constants);
        }
    }
    for (state, before) in states.iter_mut().zip(before) {
        *state = [_mm_add_epi32(state[0], before[0]), _mm_add_epi32(state[1], before[1])];
    }
    states
}

/// The hash that a final state stands for.
#[target_feature(enable = "sha,sse4.1")]
fn digest([abef, cdgh]: State) -> Hash {
    let reversed = bytes([15, 14, 13, 12, 11, 10, 9, 8, 7, 6, 5, 4, 3, 2, 1, 0]);
    let mut hash = [0; 32];
    for (half, words) in
        hash.chunks_exact_mut(16).zip([_mm_unpackhi_epi64(cdgh, abef), _mm_unpacklo_epi64(cdgh, abef)])
    {
        let ordered = _mm_shuffle_epi8(words, reversed);
        half[..8].copy_from_slice(&_mm_cvtsi128_si64(ordered).to_le_bytes());
        half[8..].copy_from_slice(&_mm_extract_epi64::<1>(ordered).to_le_bytes());
    }
    Hash::new(hash)
}

/// The four words that sixteen bytes of a message are.
#[target_feature(enable = "sha,sse4.1")]
fn big_endian(message: __m128i) -> __m128i {
    _mm_shuffle_epi8(message, bytes([3, 2, 1, 0, 7, 6, 5, 4, 11, 10, 9, 8, 15, 14, 13, 12]))
}

/// A register with the first word lowest.
#[target_feature(enable = "sha,sse4.1")]
fn words([first, second, third, fourth]: [u32; 4]) -> __m128i {
    _mm_set_epi32(fourth.cast_signed(), third.cast_signed(), second.cast_signed(), first.cast_signed())
}

/// A register with the first byte lowest.
#[target_feature(enable = "sha,sse4.1")]
fn bytes(bytes: [u8; 16]) -> __m128i {
    let all = i128::from_le_bytes(bytes);
    _mm_set_epi64x((all >> 64) as i64, all as i64)
}
