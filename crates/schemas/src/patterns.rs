//! Limits the cost of a schema's regex patterns, so that a payload's strings are either matched in linear
//! time or rejected.
//!
//! The validator's regex engine is fast while its DFA cache fits in memory, and thousands of times slower
//! otherwise. Each pattern therefore has its own lazy DFA here, which gives up in that case. Such strings
//! reach the validator only if `match_cost` finds them cheap to match without a DFA.

use std::collections::HashMap;
use std::fmt;

use regex_automata::Input;
use regex_automata::hybrid::dfa::DFA;
use regex_automata::nfa::thompson::{self, NFA, State, WhichCaptures};
use serde_json::Value;

use crate::match_cost::{FREE_STEPS, is_affordable};

/// Maximum number of patterns per schema.
const PATTERNS_MAX: usize = 64;

/// Maximum length of a pattern in bytes.
const PATTERN_BYTES_MAX: usize = 512;

/// Capacity of a pattern's DFA cache, and the maximum compiled size of a "small" pattern, in bytes.
pub(crate) const PATTERN_MEMORY_MAX: usize = 256 << 10;

/// Maximum total size of a schema's small patterns in bytes, enforced at registration.
const MEMORY_MAX: usize = 1 << 20;

/// Maximum total size of a schema's large patterns in bytes. A Unicode class takes up to 20 KiB per
/// repetition.
pub(crate) const LARGE_MEMORY_MAX: usize = 8 << 20;

/// Maximum length of a large pattern in characters, with repetitions expanded.
const LARGE_CHARS_MAX: usize = 4_500;

/// Maximum NFA steps across all patterns for one payload, which take less than a second on one core.
const STEPS_MAX: u64 = 32_000_000;

/// A schema's compiled patterns, keyed by source text.
#[derive(Default)]
pub(crate) struct SchemaPatterns {
    by_source: HashMap<String, CompiledPattern>,
    /// Total memory usage in bytes.
    pub(crate) bytes: usize,
    /// The share of `bytes` used by large patterns.
    large_bytes: usize,
    /// The first pattern that exceeds the limits.
    oversized: Option<String>,
}

struct CompiledPattern {
    automaton: NFA,
    /// The lazy DFA, or `None` if its cache would be too small for the pattern.
    lazy_dfa: Option<DFA>,
}

impl fmt::Debug for SchemaPatterns {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.by_source.keys()).finish()
    }
}

impl SchemaPatterns {
    /// Collects and compiles the patterns in a schema.
    ///
    /// # Errors
    /// Fails if there are too many patterns or one is too long.
    pub(crate) fn from_schema(schema: &Value) -> Result<Self, String> {
        let mut patterns = Self::default();
        let mut count = 0;
        let mut waiting = vec![schema];
        while let Some(value) = waiting.pop() {
            match value {
                Value::Array(items) => waiting.extend(items),
                Value::Object(map) => {
                    let keys = map.get("patternProperties").and_then(Value::as_object);
                    let keys = keys.into_iter().flat_map(|map| map.keys().map(String::as_str));
                    for text in map.get("pattern").and_then(Value::as_str).into_iter().chain(keys) {
                        count += 1;
                        patterns.add(text, count)?;
                    }
                    waiting.extend(map.values());
                }
                _ => {}
            }
        }
        Ok(patterns)
    }

    fn add(&mut self, text: &str, count: usize) -> Result<(), String> {
        if count > PATTERNS_MAX {
            return Err(format!("it has more than {PATTERNS_MAX} patterns"));
        }
        if text.len() > PATTERN_BYTES_MAX {
            return Err(format!("a pattern has {} bytes; the maximum is {PATTERN_BYTES_MAX}", text.len()));
        }
        if self.by_source.contains_key(text) {
            return Ok(());
        }
        // Skip invalid patterns. The validator rejects them if they are really used as patterns.
        let Ok(translated) = jsonschema_regex::to_rust_regex(text) else { return Ok(()) };
        let compile = |bytes_max| {
            let config =
                thompson::Config::new().nfa_size_limit(Some(bytes_max)).which_captures(WhichCaptures::None);
            thompson::Compiler::new().configure(config).build(&translated).map_err(|error| error.size_limit())
        };
        let automaton = match compile(PATTERN_MEMORY_MAX) {
            Ok(small) => small,
            Err(Some(_)) if self.oversized.is_none() => {
                match compile(LARGE_MEMORY_MAX.saturating_sub(self.large_bytes)) {
                    Ok(large) if count_characters(&large) <= LARGE_CHARS_MAX => {
                        self.large_bytes += large.memory_usage();
                        large
                    }
                    _ => {
                        self.oversized = Some(text.to_owned());
                        return Ok(());
                    }
                }
            }
            Err(_) => return Ok(()),
        };
        self.bytes += automaton.memory_usage();
        self.by_source.insert(text.to_owned(), CompiledPattern::new(automaton));
        Ok(())
    }

    /// Returns the reason, if any, why a schema with these patterns cannot be registered.
    pub(crate) fn registration_problem(&self) -> Option<String> {
        if let Some(text) = &self.oversized {
            return Some(format!(
                "the pattern `{text}` expands to more than {LARGE_CHARS_MAX} characters, or the schema's patterns to more than \
                 {LARGE_MEMORY_MAX} bytes of memory; use maxLength instead of a long repetition"
            ));
        }
        let bytes = self.bytes - self.large_bytes;
        (bytes > MEMORY_MAX).then(|| {
            format!("its patterns need {bytes} bytes of memory, but the maximum is {MEMORY_MAX}: shorten their repetitions")
        })
    }

    /// Returns a pattern's number of NFA states, which bounds the cost of matching one byte.
    pub(crate) fn states(&self, text: &str) -> u64 {
        self.by_source.get(text).map_or(0, CompiledPattern::states)
    }

    /// Returns an error message if the payload's strings would take too long to match. `steps` is the
    /// worst-case step count, and `uses` is the number of places where the schema applies a pattern.
    pub(crate) fn match_cost_problem(&self, payload: &Value, steps: u64, uses: u64) -> Option<String> {
        if steps <= FREE_STEPS {
            return None;
        }
        let mut texts = Vec::new();
        collect_strings(payload, &mut texts);
        self.by_source.iter().find_map(|(text, pattern)| {
            let is_slow = pattern.is_slow(&texts, STEPS_MAX / uses.max(1));
            is_slow.then(|| format!("its strings take too long to match against the pattern `{text}` of the schema: shorten them or the pattern"))
        })
    }
}

impl CompiledPattern {
    fn new(automaton: NFA) -> Self {
        // The validator's engine gives up after several inefficient cache clears. This one gives up at the
        // first.
        let config = DFA::config()
            .unicode_word_boundary(true)
            .cache_capacity(PATTERN_MEMORY_MAX)
            .minimum_cache_clear_count(Some(0))
            .minimum_bytes_per_state(Some(10));
        Self { lazy_dfa: DFA::builder().configure(config).build_from_nfa(automaton.clone()).ok(), automaton }
    }

    fn states(&self) -> u64 {
        self.automaton.states().len() as u64
    }

    /// Returns whether `texts` would fall back to the NFA and be too expensive to match with it.
    fn is_slow(&self, texts: &[&str], steps_max: u64) -> bool {
        let bytes: u64 = texts.iter().map(|text| text.len() as u64).sum();
        if self.states().saturating_mul(bytes) <= FREE_STEPS {
            return false;
        }
        let fits_table = self.lazy_dfa.as_ref().is_some_and(|table| {
            let mut cache = table.create_cache();
            texts
                .iter()
                .all(|text| table.try_search_fwd(&mut cache, &Input::new(text).earliest(true)).is_ok())
        });
        !fits_table && !is_affordable(&self.automaton, texts, steps_max)
    }
}

/// Counts the states that read the first byte of a UTF-8 character.
fn count_characters(automaton: &NFA) -> usize {
    let first_bytes = automaton.states().iter().filter_map(|state| match state {
        State::ByteRange { trans } => Some(trans.start),
        State::Sparse(sparse) => sparse.transitions.first().map(|transition| transition.start),
        _ => None,
    });
    first_bytes.filter(|byte| !(0x80..0xc0).contains(byte)).count()
}

/// Collects all strings in a payload, including object keys.
fn collect_strings<'v>(value: &'v Value, texts: &mut Vec<&'v str>) {
    match value {
        Value::String(text) => texts.push(text),
        Value::Array(items) => items.iter().for_each(|item| collect_strings(item, texts)),
        Value::Object(map) => map.iter().for_each(|(name, value)| {
            texts.push(name);
            collect_strings(value, texts);
        }),
        _ => {}
    }
}
