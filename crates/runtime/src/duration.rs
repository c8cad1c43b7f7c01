//! Durations in flags, settings and rules: a whole number and one unit, such as `30s`.
//!
//! `humantime` defines the units, and each caller lists those that its interface accepts. The chain's legacy settings have their
//! own parser for Go's syntax, because `humantime` rejects values such as `.5s`.

use std::time::Duration;

/// Parses a whole number followed by one of `units`. Returns `None` for any other text, and on overflow.
pub fn duration_with_unit(text: &str, units: &[&str]) -> Option<Duration> {
    units.iter().find_map(|unit| {
        let count: u64 = text.strip_suffix(unit)?.parse().ok()?;
        // Multiplied here because `humantime` rejects large counts of milliseconds.
        let one = humantime::parse_duration(&format!("1{unit}")).ok()?;
        let nanos = one.as_nanos().checked_mul(count.into())?;
        (nanos <= Duration::MAX.as_nanos()).then(|| Duration::from_nanos_u128(nanos))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_numbers_with_a_listed_unit_are_accepted() {
        let parse = |text: &str| duration_with_unit(text, &["s", "ms", "d"]);
        for (text, millis) in [("+05s", 5_000), ("1d", 86_400_000), ("18446744073709551615ms", u64::MAX)] {
            assert_eq!(parse(text), Some(Duration::from_millis(millis)), "{text}");
        }
        for text in ["", "0", "s", "1h", "1 s", "1.5s", "1d1s", "-1s", "3é", "18446744073709551615d"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
