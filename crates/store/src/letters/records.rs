//! Dead letters as a store keeps them: rejected events whose cause can be fixed, and events that a follower set aside.
//!
//! No record knows its table. The words for reason and status are those of the table's columns, which operators query by
//! hand. Which letters have room is decided here, for both engines.

use std::collections::{HashMap, HashSet};

use bowline_types::{EventId, LetterId, StoreId, StreamId, TenantId, Timestamp};
use bowline_ves::Envelope;

macro_rules! words {
    ($(#[$doc:meta])* $name:ident { $($(#[$variant_doc:meta])* $variant:ident = $word:literal,)* }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub enum $name {
            $($(#[$variant_doc])* $variant,)*
        }

        impl $name {
            /// All of them.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)*];

            /// The word in the database and on the wire.
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $word,)* }
            }

            /// That of the word, if there is one.
            pub fn parse(word: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|value| value.as_str() == word)
            }
        }
    };
}

words! {
    /// Why an event became a dead letter.
    LetterReason {
        /// Its payload does not satisfy the schema of its type.
        SchemaValidation = "schema_validation",
        /// It would break a rule of the stream.
        InvariantViolation = "invariant_violation",
        /// Its entity may not change in that way.
        InvalidStateTransition = "invalid_state_transition",
        /// Its entity is not at the version that it names.
        VersionConflict = "version_conflict",
        /// A follower could not process it and set it aside.
        HandlerError = "handler_error",
        /// The key that it names is not registered, or not valid yet.
        AgentKeyNotRegistered = "agent_key_not_registered",
        /// A word of another version of this program.
        Unknown = "unknown",
    }
}

words! {
    /// The state of a dead letter.
    LetterStatus {
        /// It waits until its cause is fixed and it is retried.
        Pending = "pending",
        /// A retry of it is under way.
        Retrying = "retrying",
        /// It has used up its retries.
        Failed = "failed",
        /// Its event reached the line without a retry of the letter.
        Resolved = "resolved",
    }
}

/// A letter to keep.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewDeadLetter {
    /// The event.
    pub event_id: EventId,
    /// The event's stream.
    pub stream: StreamId,
    /// The event's type.
    pub event_type: String,
    /// Why it was rejected or set aside.
    pub reason: LetterReason,
    /// For people.
    pub error_message: String,
    /// The follower that set it aside; empty if the line itself rejected it.
    pub follower: String,
    /// Its number, if it is on the line.
    pub sequence_number: Option<u64>,
    /// The whole envelope as JSON: what a retry appends.
    pub payload: String,
    /// A JSON object with particulars.
    pub metadata: String,
}

/// A letter as it is kept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeadLetter {
    /// Names the letter.
    pub id: LetterId,
    /// What was kept.
    pub letter: NewDeadLetter,
    /// Its state.
    pub status: LetterStatus,
    /// Retries since it was kept.
    pub retry_count: u32,
    /// Retries after which it has failed.
    pub max_retries: u32,
    /// When it was last retried.
    pub last_retry_at: Option<Timestamp>,
    /// When it was kept.
    pub created_at: Timestamp,
    /// How often its event was rejected or set aside.
    pub seen_count: u32,
    /// When its event was last rejected, set aside or found on the line.
    pub last_seen_at: Timestamp,
}

/// How much is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LetterLimits {
    /// Letters of one stream.
    pub stream_max: u64,
    /// Letters of one tenant; of the bytes it may have the same part.
    pub tenant_max: u64,
    /// Letters of one tenant for which there is room whatever the others have, beyond the two limits below; and the same
    /// part of the bytes.
    pub tenant_min: u64,
    /// Letters of all streams.
    pub total_max: u64,
    /// Bytes of all letters' payloads.
    pub bytes_max: u64,
    /// Tries after which a letter has failed.
    pub retries_max: u32,
}

impl NewDeadLetter {
    /// The letter of an event that was rejected, or that a follower could not take.
    pub fn of(envelope: &Envelope, reason: LetterReason, problem: &str) -> Self {
        Self {
            event_id: envelope.event_id,
            stream: envelope.stream,
            event_type: envelope.event_type.clone(),
            reason,
            // PostgreSQL has no text with a NUL in it.
            error_message: problem.replace('\0', "\u{fffd}"),
            follower: String::new(),
            sequence_number: None,
            payload: envelope.to_json(),
            metadata: format!(
                r#"{{"source_agent_id":"{}","agent_key_id":{}}}"#,
                envelope.source_agent_id, envelope.agent_key_id
            ),
        }
    }
}

impl LetterLimits {
    /// The bytes that so many letters may have, as a part of all.
    fn bytes_of(self, letters: u64) -> u64 {
        let bytes = u128::from(self.bytes_max) * u128::from(letters) / u128::from(self.total_max.max(1));
        u64::try_from(bytes).unwrap_or(u64::MAX).min(self.bytes_max)
    }

    /// Whether a letter with that payload has room beside what is taken.
    fn has_room(self, bytes: u64, of_stream: u64, of_tenant: Room, all: Room) -> bool {
        let fits = |room: Room, letters_max, bytes_max| {
            room.letters < letters_max && room.bytes.saturating_add(bytes) <= bytes_max
        };
        let within = |letters| fits(of_tenant, letters, self.bytes_of(letters));
        let has_shared = within(self.tenant_max) && fits(all, self.total_max, self.bytes_max);
        of_stream < self.stream_max && (has_shared || within(self.tenant_min))
    }
}

/// The result of keeping letters.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LettersKept {
    /// New ones.
    pub kept: u64,
    /// Known ones that came again.
    pub again: u64,
    /// Ones for which there was no room.
    pub refused: u64,
}

/// Which letters.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LetterFilter {
    /// Only this tenant's.
    pub tenant_id: Option<TenantId>,
    /// Only these stores'; empty for all.
    pub store_ids: Vec<StoreId>,
    /// Only with this reason.
    pub reason: Option<LetterReason>,
    /// Only with this status.
    pub status: Option<LetterStatus>,
    /// Only this follower's.
    pub follower: Option<String>,
    /// Without the events, which may be large: `payload` is empty.
    pub without_events: bool,
}

impl LetterFilter {
    /// The columns of a letter, of which `payload` is the last.
    pub(crate) fn columns(&self, all: &str) -> String {
        match all.strip_suffix("payload").filter(|_| self.without_events) {
            Some(others) => format!("{others}'' AS payload"),
            None => all.to_owned(),
        }
    }
}

/// A place between two letters of a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LetterMark {
    /// When the letter at that place was kept.
    pub created_at: Timestamp,
    /// The letter at that place.
    pub id: LetterId,
}

/// In which order letters are listed, and where the page begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LetterOrder {
    /// Newest first, those before the mark.
    Newest(Option<LetterMark>),
    /// Oldest first, those after the mark.
    Oldest(Option<LetterMark>),
}

impl LetterOrder {
    /// The operator that compares with the mark, the mark, and the sort.
    pub(crate) fn sql(self) -> (&'static str, Option<LetterMark>, &'static str) {
        match self {
            Self::Newest(mark) => ("<", mark, "DESC"),
            Self::Oldest(mark) => (">", mark, "ASC"),
        }
    }
}

/// How a retry ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RetryEnd {
    /// The event was accepted: the letter is deleted.
    Taken,
    /// The event was rejected again, for this reason; the letter stays, and has failed after its last retry.
    Refused(LetterReason, String),
    /// The event was not judged, as when the store is unavailable: the retry does not count.
    Undone,
}

/// The changes that a sweep of all letters made.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LettersSwept {
    /// Letters whose event was found on the line.
    pub resolved: u64,
    /// Letters that were too old.
    pub expired: u64,
    /// Letters whose retry was broken off by the end of a process.
    pub freed: u64,
}

/// The moments that a sweep compares all letters with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LetterAges {
    /// The present.
    pub now: Timestamp,
    /// Letters that were last seen before this moment are deleted.
    pub kept_since: Timestamp,
    /// Resolved letters that were last seen before this moment are deleted.
    pub resolved_since: Timestamp,
    /// Retries by the line that began before this moment were broken off.
    pub retried_since: Timestamp,
}

/// The identity of a letter: its stream, its event, and the follower that set it aside.
pub(crate) type LetterKey = (StreamId, EventId, String);

impl NewDeadLetter {
    pub(crate) fn key(&self) -> LetterKey {
        (self.stream, self.event_id, self.follower.clone())
    }
}

/// Letters to write, each once, with how often it came.
#[derive(Debug, Default)]
pub(crate) struct Arrived {
    pub(crate) letters: Vec<(NewDeadLetter, u32)>,
}

impl Arrived {
    /// Of letters that came several times the last one counts.
    pub(crate) fn of(letters: Vec<NewDeadLetter>) -> Self {
        let mut places: HashMap<LetterKey, usize> = HashMap::new();
        let mut arrived = Self::default();
        for letter in letters {
            let place = *places.entry(letter.key()).or_insert(arrived.letters.len());
            match arrived.letters.get_mut(place) {
                Some((known, count)) => {
                    *known = letter;
                    *count += 1;
                }
                None => arrived.letters.push((letter, 1)),
            }
        }
        arrived
    }

    pub(crate) fn streams(&self) -> Vec<StreamId> {
        let streams: HashSet<StreamId> = self.letters.iter().map(|(letter, _)| letter.stream).collect();
        streams.into_iter().collect()
    }

    pub(crate) fn tenants(&self) -> Vec<TenantId> {
        let tenants: HashSet<TenantId> =
            self.letters.iter().map(|(letter, _)| letter.stream.tenant_id).collect();
        tenants.into_iter().collect()
    }

    /// New letters of those.
    fn new_ones(&self, known: &HashSet<LetterKey>, of: LetterScope) -> u64 {
        let new = self.letters.iter().filter(|(letter, _)| !known.contains(&letter.key()));
        new.filter(|(letter, _)| of.has(letter.stream)).count() as u64
    }

    /// Resolved letters that are to make room for the new ones, and whose.
    pub(crate) fn evicted(
        &self,
        known: &HashSet<LetterKey>,
        taken: &Taken,
        limits: LetterLimits,
    ) -> Vec<(LetterScope, u64)> {
        let over = |of, held: u64, max| (held + self.new_ones(known, of)).saturating_sub(max);
        // Bytes are never so short that it matters which of the resolved letters go.
        let of_bytes = |held, max| if held >= max { u64::MAX } else { 0 };
        let all = over(LetterScope::All, taken.all.letters, limits.total_max);
        let mut evicted = vec![(LetterScope::All, all.max(of_bytes(taken.all.bytes, limits.bytes_max)))];
        for (tenant_id, room) in &taken.tenants {
            let letters = over(LetterScope::Tenant(*tenant_id), room.letters, limits.tenant_max);
            let bytes = of_bytes(room.bytes, limits.bytes_of(limits.tenant_max));
            evicted.push((LetterScope::Tenant(*tenant_id), letters.max(bytes)));
        }
        for stream in self.streams() {
            let held = taken.streams.get(&stream).copied().unwrap_or(0);
            evicted.push((
                LetterScope::Stream(stream),
                over(LetterScope::Stream(stream), held, limits.stream_max),
            ));
        }
        evicted.retain(|(_, letters)| *letters > 0);
        evicted
    }

    /// Leaves out the new letters for which there is no room.
    pub(crate) fn fit(
        &mut self,
        known: &HashSet<LetterKey>,
        mut taken: Taken,
        limits: LetterLimits,
    ) -> LettersKept {
        let mut result = LettersKept::default();
        self.letters.retain(|(letter, _)| {
            let bytes = letter.payload.len() as u64;
            if known.contains(&letter.key()) {
                result.again += 1;
                return true;
            }
            let of_stream = taken.streams.entry(letter.stream).or_insert(0);
            let of_tenant = taken.tenants.entry(letter.stream.tenant_id).or_default();
            let fits = limits.has_room(bytes, *of_stream, *of_tenant, taken.all);
            if fits {
                *of_stream += 1;
                of_tenant.take(bytes);
                taken.all.take(bytes);
                result.kept += 1;
            } else {
                result.refused += 1;
            }
            fits
        });
        result
    }
}

/// Letters that are kept, and the bytes of their payloads.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Room {
    pub(crate) letters: u64,
    pub(crate) bytes: u64,
}

impl Room {
    fn take(&mut self, bytes: u64) {
        self.letters += 1;
        self.bytes += bytes;
    }
}

/// Room that is taken: in all, and of the streams and tenants of new letters.
#[derive(Debug, Default)]
pub(crate) struct Taken {
    pub(crate) all: Room,
    pub(crate) tenants: HashMap<TenantId, Room>,
    pub(crate) streams: HashMap<StreamId, u64>,
}

/// The tenant of the letters.
#[derive(Debug, Clone, Copy)]
pub(crate) enum LetterScope {
    All,
    Tenant(TenantId),
    Stream(StreamId),
}

impl LetterScope {
    fn has(self, stream: StreamId) -> bool {
        match self {
            Self::All => true,
            Self::Tenant(tenant_id) => stream.tenant_id == tenant_id,
            Self::Stream(one) => stream == one,
        }
    }

    /// The tenant and the store that a letter must have.
    pub(crate) fn ids(self) -> (Option<TenantId>, Option<StoreId>) {
        match self {
            Self::All => (None, None),
            Self::Tenant(tenant_id) => (Some(tenant_id), None),
            Self::Stream(stream) => (Some(stream.tenant_id), Some(stream.store_id)),
        }
    }
}
