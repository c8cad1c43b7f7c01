//! The keys that a source shares with its sender: the current one and, during a rotation, the previous one.
//!
//! Both are encrypted as one value. Without a previous key that value is the bare key.

use bowline_types::Timestamp;

/// Minimum encoded size during a rotation. It exceeds the size of any bare key, so the two encodings cannot
/// be confused.
const ROTATION_BYTES_MIN: usize = 1_024;

/// A source's shared keys. This type does not implement `Debug`, because it holds secrets.
pub(crate) struct SourceSharedKeys {
    pub(crate) current: Vec<u8>,
    /// The previous key and its expiry time.
    pub(crate) previous: Option<(Vec<u8>, Timestamp)>,
}

impl SourceSharedKeys {
    /// Returns the keys after setting `current`. The replaced key stays valid until `overlap_end`, if given.
    pub(crate) fn replacing(before: Option<Self>, current: Vec<u8>, overlap_end: Option<Timestamp>) -> Self {
        let previous = before.zip(overlap_end).and_then(|(before, end)| {
            // A repeated request must not end or extend the overlap.
            if before.current == current { before.previous } else { Some((before.current, end)) }
        });
        Self { current, previous }
    }

    pub(crate) fn valid_at(&self, now: Timestamp) -> impl Iterator<Item = &[u8]> {
        let previous = self.previous.as_ref().filter(|(_, end)| now < *end).map(|(key, _)| key.as_slice());
        [self.current.as_slice()].into_iter().chain(previous)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        match &self.previous {
            None => self.current.clone(),
            Some(previous) => {
                format!("{:ROTATION_BYTES_MIN$}", serde_json::json!((&self.current, previous)).to_string())
                    .into_bytes()
            }
        }
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        if bytes.len() < ROTATION_BYTES_MIN {
            return Some(Self { current: bytes.to_vec(), previous: None });
        }
        serde_json::from_slice(bytes)
            .ok()
            .map(|(current, previous)| Self { current, previous: Some(previous) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_previous_key_is_valid_until_the_overlap_ends() {
        let at = Timestamp::from_micros;
        let set = |before: Option<SourceSharedKeys>, key: u8, end: Option<i64>| {
            SourceSharedKeys::decode(
                &SourceSharedKeys::replacing(before, vec![key; 512], end.map(at)).encode(),
            )
        };
        let valid = |keys: &Option<SourceSharedKeys>, now| {
            keys.iter().flat_map(|keys| keys.valid_at(at(now))).map(|key| key[0]).collect::<Vec<_>>()
        };
        let rotated = set(set(set(None, 1, Some(5)), 2, Some(10)), 2, Some(99));
        assert_eq!((valid(&rotated, 9), valid(&rotated, 10)), (vec![2, 1], vec![2]));
        assert_eq!(valid(&set(rotated, 2, None), 0), [2]);
    }
}
