//! The texts of the checkpoint log: checkpoints, witness requests, keys, policies and tile paths.
//!
//! Whatever parses is written back as a text with the same meaning.
#![no_main]

use std::fmt::{Debug, Display};
use std::str::FromStr;

use bowline_tlog::{AddCheckpoint, NoteKey, SignedCheckpoint, Tile, WitnessPolicy};

fn round_trip<T: FromStr + Display + PartialEq + Debug>(text: &str) {
    if let Ok(parsed) = text.parse::<T>() {
        assert_eq!(parsed.to_string().parse().ok(), Some(parsed));
    }
}

libfuzzer_sys::fuzz_target!(|text: &str| {
    round_trip::<SignedCheckpoint>(text);
    round_trip::<AddCheckpoint>(text);
    round_trip::<NoteKey>(text);
    assert!(Tile::parse(text).is_none_or(|tile| tile.to_string() == text));
    if let Some((policy, checkpoint)) = text.split_once('\0')
        && let (Ok(policy), Ok(checkpoint)) = (policy.parse::<WitnessPolicy>(), checkpoint.parse())
    {
        drop(policy.check(&checkpoint));
    }
});
