//! Nodes of the Merkle tree and other messages, hashed sixteen at a time in the lanes of vector registers.
//!
//! This is SHA-256 for x86-64 processors without SHA instructions. Each step is a plain loop over the lanes, which the compiler
//! turns into AVX2 or AVX-512. The tests hold every result to the library.

use std::array::from_fn;

use crate::hash::Hash;
use crate::preimage::{NODE_DOMAIN, NodeBlocks, SHA256_INITIAL, digest, node_hash};
use crate::sha256::{Blocks, LANES};

/// Fewer messages are faster one by one.
const BUSY_LANES_MIN: usize = 3;

/// Bits of the domain in its last word.
const SHIFT_BITS: usize = 8 * (NODE_DOMAIN.len() % 4);

/// The constants of the rounds (FIPS 180-4 §4.2.2), four at a time.
const ROUND_CONSTANTS: [[u32; 4]; 16] = [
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

/// One word of each message.
type Words = [u32; LANES];

/// What a lane hashes.
pub(crate) trait Message: Sized {
    /// The hash of each one. Inlined with all that it calls, so that each caller compiles it for its own registers.
    fn hashes(messages: &[Self]) -> Vec<Hash>;
}

/// The children of a node, for their [`crate::node_hash`].
impl Message for [Hash; 2] {
    #[inline(always)]
    fn hashes(pairs: &[Self]) -> Vec<Hash> {
        node_hashes(pairs)
    }
}

impl Message for Blocks<'_> {
    #[inline(always)]
    fn hashes(messages: &[Self]) -> Vec<Hash> {
        let mut hashes = vec![Hash::ZERO; messages.len()];
        for (messages, hashes) in messages.chunks(LANES).zip(hashes.chunks_mut(LANES)) {
            hash_together(messages, hashes);
        }
        hashes
    }
}

/// The hashes of up to sixteen padded messages; none if one by one is faster. All lanes run until the longest message ends.
pub(crate) fn message_hashes(messages: &[Blocks<'_>]) -> Option<Vec<Hash>> {
    let lengths = || messages.iter().map(|blocks| blocks.len());
    if is_x86_feature_detected!("sha") || lengths().sum::<usize>() < BUSY_LANES_MIN * lengths().max()? {
        return None;
    }
    with_avx512(messages).or_else(|| with_avx2(messages))
}

/// The hash of each message; none if the processor lacks AVX-512.
pub(crate) fn with_avx512<M: Message>(messages: &[M]) -> Option<Vec<Hash>> {
    #[target_feature(enable = "avx512f,avx512bw")]
    fn compiled<M: Message>(messages: &[M]) -> Vec<Hash> {
        M::hashes(messages)
    }
    let is_able = is_x86_feature_detected!("avx512f") && is_x86_feature_detected!("avx512bw");
    #[allow(unsafe_code, reason = "only a look at the processor can tell that the function may be called")]
    // SAFETY: the processor has both features that the function asks for.
    is_able.then(|| unsafe { compiled(messages) })
}

/// The hash of each message; none if the processor lacks AVX2.
pub(crate) fn with_avx2<M: Message>(messages: &[M]) -> Option<Vec<Hash>> {
    #[target_feature(enable = "avx2")]
    fn compiled<M: Message>(messages: &[M]) -> Vec<Hash> {
        M::hashes(messages)
    }
    #[allow(unsafe_code, reason = "only a look at the processor can tell that the function may be called")]
    // SAFETY: the processor has the feature that the function asks for.
    is_x86_feature_detected!("avx2").then(|| unsafe { compiled(messages) })
}

/// A message's hash is read after its last block; what its lane computes from then on is not used.
#[inline(always)]
fn hash_together(messages: &[Blocks<'_>], hashes: &mut [Hash]) {
    let mut state = SHA256_INITIAL.map(|word| [word; LANES]);
    let (mut blocks, mut schedule) = ([[0; 64]; LANES], [[0; LANES]; 64]);
    for at in 0..messages.iter().map(|message| message.len()).max().unwrap_or(0) {
        for (block, message) in blocks.iter_mut().zip(messages) {
            *block = *message.get(at).unwrap_or(&[0; 64]);
        }
        schedule[..16].copy_from_slice(&transposed(blocks.as_flattened()));
        expand(&mut schedule);
        compress(&mut state, &schedule);
        for (lane, (hash, message)) in hashes.iter_mut().zip(messages).enumerate() {
            if message.len() == at + 1 {
                *hash = digest(&from_fn(|word| state[word][lane]));
            }
        }
    }
}

#[inline(always)]
fn node_hashes(pairs: &[[Hash; 2]]) -> Vec<Hash> {
    let mut hashes = Vec::with_capacity(pairs.len());
    let initial = SHA256_INITIAL.map(|word| [word; LANES]);
    // Domain and padding are the same in every message, and the children's bytes are zero here.
    let blank = NodeBlocks::new();
    let blank = |at: usize| u32::from_be_bytes(blank.0.as_flattened().as_chunks().0[at]);
    let mut schedules = [[[0; LANES]; 64]; 2];
    (0..32).for_each(|at| schedules[at / 16][at % 16] = [blank(at); LANES]);
    for pairs in pairs.chunks(LANES) {
        if pairs.len() < BUSY_LANES_MIN {
            hashes.extend(pairs.iter().map(|[left, right]| node_hash(left, right)));
            continue;
        }
        // The domain ends within a word, so each word of the message is cut from two of the children's.
        let mut rest = [0; LANES];
        for (words, at) in words_of(pairs).iter().chain([&[0; LANES]]).zip(NODE_DOMAIN.len() / 4..) {
            schedules[at / 16][at % 16] =
                from_fn(|lane| blank(at) | rest[lane] | (words[lane] >> SHIFT_BITS));
            rest = from_fn(|lane| words[lane] << (32 - SHIFT_BITS));
        }
        let mut state = initial;
        for schedule in &mut schedules {
            expand(schedule);
            compress(&mut state, schedule);
        }
        let states = shuffled(&shuffled(&shuffled(&state)));
        for state in states.as_flattened().as_chunks().0.iter().take(pairs.len()) {
            hashes.push(digest(state));
        }
    }
    hashes
}

/// The sixteen words of the children, with a pair in each lane.
#[inline(always)]
fn words_of(pairs: &[[Hash; 2]]) -> [Words; 16] {
    let mut bytes = [[0; 32]; 2 * LANES];
    for (bytes, child) in bytes.iter_mut().zip(pairs.as_flattened()) {
        *bytes = *child.as_bytes();
    }
    transposed(bytes.as_flattened())
}

/// The words of sixteen blocks, with a block in each lane.
#[inline(always)]
fn transposed(bytes: &[u8]) -> [Words; 16] {
    let mut rows = [[0; 16]; LANES];
    for (word, bytes) in rows.as_flattened_mut().iter_mut().zip(bytes.as_chunks().0) {
        *word = u32::from_be_bytes(*bytes);
    }
    shuffled(&shuffled(&shuffled(&shuffled(&rows))))
}

/// The words of both halves in turns. `n` such shuffles transpose `2^n` rows (Stone, 1971), in less time than gathers take.
#[inline(always)]
fn shuffled<const ROWS: usize>(rows: &[Words; ROWS]) -> [Words; ROWS] {
    let (first, second) = rows.as_flattened().split_at(ROWS * LANES / 2);
    let mut mixed = [[0; LANES]; ROWS];
    for ((both, one), other) in mixed.as_flattened_mut().as_chunks_mut().0.iter_mut().zip(first).zip(second) {
        *both = [*one, *other];
    }
    mixed
}

/// Makes the message schedule of its first sixteen words (FIPS 180-4 §6.2.2, step 1).
#[inline(always)]
fn expand(schedule: &mut [Words; 64]) {
    for at in 16..64 {
        let (before, rest) = schedule.split_at_mut(at);
        let mut words = [0; LANES];
        for (lane, word) in words.iter_mut().enumerate() {
            let (early, late) = (before[at - 15][lane], before[at - 2][lane]);
            *word = before[at - 16][lane]
                .wrapping_add(early.rotate_right(7) ^ early.rotate_right(18) ^ (early >> 3))
                .wrapping_add(before[at - 7][lane])
                .wrapping_add(late.rotate_right(17) ^ late.rotate_right(19) ^ (late >> 10));
        }
        rest[0] = words;
    }
}

/// The rounds of one block (FIPS 180-4 §6.2.2, steps 2 to 4).
#[inline(always)]
fn compress(state: &mut [Words; 8], schedule: &[Words; 64]) {
    let mut working = *state;
    for (constants, words) in ROUND_CONSTANTS.iter().zip(schedule.as_chunks::<4>().0) {
        for lane in 0..LANES {
            let mut variables = from_fn(|at| working[at][lane]);
            for (constant, words) in constants.iter().zip(words) {
                variables = round(variables, constant.wrapping_add(words[lane]));
            }
            for (words, variable) in working.iter_mut().zip(variables) {
                words[lane] = variable;
            }
        }
    }
    for (word, added) in state.as_flattened_mut().iter_mut().zip(working.as_flattened()) {
        *word = word.wrapping_add(*added);
    }
}

#[inline(always)]
fn round([a, b, c, d, e, f, g, h]: [u32; 8], input: u32) -> [u32; 8] {
    let first = h
        .wrapping_add(input)
        .wrapping_add(g ^ (e & (f ^ g)))
        .wrapping_add(e.rotate_right(6) ^ e.rotate_right(11) ^ e.rotate_right(25));
    let second =
        (a.rotate_right(2) ^ a.rotate_right(13) ^ a.rotate_right(22)).wrapping_add((a & b) | (c & (a | b)));
    [first.wrapping_add(second), a, b, c, d.wrapping_add(first), e, f, g]
}
