//! The lightweight view of an event that the index and packed rules read. Fields are accessed by interned ID,
//! without building a JSON tree.
//!
//! A view has the same fields as [`EventFacts`] and is read in one pass over the payload. A large event, or one
//! that [`EventFacts`] would reject, cannot be read directly. Its [`EventFacts`] are built first.

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::{fmt, ptr};

use bowline_event_log::authorship::is_node_event;
use bowline_store::StoredEvent;
use bowline_types::{FieldPath, TenantId, public_tenant};
use bowline_ves::Payload;
use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use uuid::Uuid;

use super::facts::{COMPLETES_FIELD, EventFacts, MESSAGE_FIELDS, RETRACTED_EVENT_TYPE, is_hidden};
use super::field_name::{
    AGENT_ID, CHAIN_ID, ENTITY_ID, ENTITY_TYPE, EVENT_TYPE, FieldName, KNOWN_COUNT, OCCURRENCE, OWNER,
    REGISTRY, SCORE, SIGNED_BY_NODE, SOURCE_AGENT_ID, TIMESTAMP, TO, VALUE, known_id,
};
use super::field_value::{CachedField, EventFieldValue, MemberName};
use super::{CASPER, LINE, signer};

/// The largest payload that is read without checking the memory that its values need. No text of this size
/// can exceed the limit.
const TEXT_BYTES_MAX: usize = 32 << 10;

/// The typical number of fields in an event, used as the initial capacity.
const FIELDS_INITIAL_CAPACITY: usize = 24;

/// A lightweight view of an event.
#[derive(Debug)]
pub(crate) struct EventView<'e> {
    /// The organization that owns the stream, or `None` for a chain's stream.
    pub(super) tenant_id: Option<TenantId>,
    /// The EVM chain.
    pub(super) chain_id: Option<u64>,
    /// Whether this event retracts an earlier one.
    pub(crate) is_retraction: bool,
    pub(super) fields: EventViewFields<'e>,
    /// The same transaction without its contract messages, as in [`EventFacts::without_messages`].
    pub(super) without_messages: Option<EventViewFields<'e>>,
}

/// The fields of an event.
#[derive(Debug)]
pub(super) struct EventViewFields<'e> {
    /// For each well-known name, the 1-based index of its value, or 0 if the event lacks it.
    known_indices: [u8; KNOWN_COUNT],
    values: Vec<CachedField<'e>>,
    /// All other fields, sorted by name.
    others: Vec<(Cow<'e, str>, CachedField<'e>)>,
    /// The facts from which the view was built, used to resolve nested paths.
    facts: Option<&'e EventFacts>,
    /// Large nested values by their address, parsed once for all conditions.
    nested: RefCell<BTreeMap<usize, CachedField<'static>>>,
}

impl<'e> EventView<'e> {
    /// Reads a view of a stored event. Returns `None` if its [`EventFacts`] must be built instead.
    pub(crate) fn read(event: &'e StoredEvent) -> Option<Self> {
        let envelope = &event.envelope;
        if is_hidden(envelope) {
            return Some(Self::from_chain_fields(EventViewFields::new()));
        }
        let Payload::Plain(text) = &envelope.payload else { return None };
        if text.len() > TEXT_BYTES_MAX {
            return None;
        }
        let mut fields: EventViewFields<'e> = serde_json::from_str(text).ok()?;
        if envelope.stream.tenant_id != public_tenant() {
            let agent =
                || CachedField::new(EventFieldValue::Text(Cow::Owned(envelope.source_agent_id.to_string())));
            if !fields.has(AGENT_ID) {
                fields.set(AGENT_ID, agent());
            }
            fields.set(SOURCE_AGENT_ID, agent());
            let seconds = event.receipt.sequenced_at.micros().div_euclid(1_000_000);
            fields.set(TIMESTAMP, CachedField::new(EventFieldValue::Number(seconds.into())));
            fields.set(EVENT_TYPE, CachedField::from_text(&envelope.event_type));
            fields.set(ENTITY_TYPE, CachedField::from_text(&envelope.entity_type));
            fields.set(ENTITY_ID, CachedField::from_text(&envelope.entity_id));
            fields.set(REGISTRY, CachedField::from_text(LINE));
            fields.set_signer(is_node_event(envelope));
            return Some(Self {
                tenant_id: Some(envelope.stream.tenant_id),
                ..Self::from_chain_fields(fields)
            });
        }
        if fields.text(REGISTRY) == Some(CASPER) {
            fields.set(EVENT_TYPE, CachedField::from_text(&envelope.event_type));
            // An event that completes another must be evaluated twice, with and without its messages.
            return (!fields.completes_earlier_event()).then(|| Self::from_chain_fields(fields));
        }
        let chain_id = fields.get_exact(CHAIN_ID).and_then(CachedField::unsigned);
        let retracts = envelope.event_type == RETRACTED_EVENT_TYPE;
        fields.has_required_chain_fields().then(|| Self {
            chain_id,
            is_retraction: retracts,
            ..Self::from_chain_fields(fields)
        })
    }

    /// The event's type, or an empty string if it has none.
    pub(crate) fn event_type(&self) -> &str {
        self.fields.text(EVENT_TYPE).unwrap_or_default()
    }

    /// The registry; `line` on an organization's own stream.
    pub(super) fn registry(&self) -> &str {
        self.fields.text(REGISTRY).unwrap_or_default()
    }

    /// Whether the event has no fields, as [`EventFacts::is_blank`] says.
    pub(super) fn is_blank(&self) -> bool {
        self.registry().is_empty() && self.event_type().is_empty()
    }

    fn from_chain_fields(fields: EventViewFields<'e>) -> Self {
        Self { tenant_id: None, chain_id: None, is_retraction: false, fields, without_messages: None }
    }
}

impl<'e> From<&'e EventFacts> for EventView<'e> {
    fn from(facts: &'e EventFacts) -> Self {
        let fields = EventViewFields::from_facts(facts);
        let without_messages = (facts.registry == CASPER && fields.completes_earlier_event()).then(|| {
            let mut first = EventViewFields::from_facts(facts);
            for name in MESSAGE_FIELDS {
                first.put(Cow::Borrowed(name), CachedField::new(EventFieldValue::List(Cow::Borrowed(&[]))));
            }
            first
        });
        let EventFacts { tenant_id, chain_id, is_retraction: retracts, .. } = *facts;
        Self { tenant_id, chain_id, is_retraction: retracts, fields, without_messages }
    }
}

// `CachedField` is large. The inlined methods construct it in place, whereas a call would copy it.
impl<'e> EventViewFields<'e> {
    fn new() -> Self {
        Self {
            known_indices: [0; KNOWN_COUNT],
            values: Vec::with_capacity(FIELDS_INITIAL_CAPACITY),
            others: Vec::new(),
            facts: None,
            nested: RefCell::default(),
        }
    }

    fn from_facts(facts: &'e EventFacts) -> Self {
        let mut fields = Self { facts: Some(facts), ..Self::new() };
        for (name, value) in &facts.fields {
            fields.put(Cow::Borrowed(name), CachedField::from(value));
        }
        fields.set_signer(facts.is_node_event);
        fields.sort();
        fields
    }

    /// Applies `read` to the value that [`EventFacts::get`] would return.
    #[inline(always)]
    pub(super) fn read<T>(
        &self,
        name: &FieldName<'_>,
        read: impl FnOnce(&CachedField<'_>) -> T,
    ) -> Option<T> {
        match (self.get(name), name) {
            (Some(field), _) => Some(read(field)),
            (None, FieldName::Known(_)) => None,
            (None, FieldName::Other(path)) => self.read_nested(path, read),
        }
    }

    fn read_nested<T>(&self, path: &str, read: impl FnOnce(&CachedField<'_>) -> T) -> Option<T> {
        let mut steps = Some(FieldPath::new(path)).filter(|path| !path.is_plain())?.steps();
        let root = match FieldName::new(&steps.next()?) {
            FieldName::Known(number) => self.get_exact(number),
            other @ FieldName::Other(_) => self.get(&other),
        }?;
        let Some(second) = steps.next() else { return Some(read(root)) };
        let value = match self.facts {
            Some(facts) => facts.get(path),
            None => steps.try_fold(root.child(&second)?, |value, step| FieldPath::child(value, &step)),
        };
        let value = value.filter(|value| !value.is_null())?;
        let mut nested = self.nested.borrow_mut();
        let address = ptr::from_ref(value).addr();
        if let Some(field) = nested.get(&address) {
            return Some(read(field));
        }
        Some(match CachedField::copy_if_large(value) {
            Some(field) => read(nested.entry(address).or_insert(field)),
            None => read(&CachedField::from(value)),
        })
    }

    /// The value of a top-level field.
    #[inline(always)]
    pub(super) fn get(&self, name: &FieldName<'_>) -> Option<&CachedField<'e>> {
        match name {
            FieldName::Known(number) => self.get_exact(*number).or_else(|| match *number {
                VALUE => self.get_exact(SCORE),
                OWNER if self.text(EVENT_TYPE) == Some("Transfer") => self.get_exact(TO),
                _ => None,
            }),
            FieldName::Other(name) => {
                // Among duplicate members, the last one wins.
                let end = self.others.partition_point(|(other, _)| **other <= **name);
                let (other, field) = self.others.get(end.checked_sub(1)?)?;
                (other == name && !field.is_null()).then_some(field)
            }
        }
    }

    /// The value under exactly this name, without aliases. Returns `None` if it is null.
    fn get_exact(&self, number: u8) -> Option<&CachedField<'e>> {
        let place = self.known_indices.get(usize::from(number)).copied().unwrap_or(0);
        let field = self.values.get(usize::from(place).checked_sub(1)?)?;
        (!field.is_null()).then_some(field)
    }

    fn text(&self, number: u8) -> Option<&str> {
        self.get_exact(number)?.text()
    }

    /// Whether the member is present, even if it is null.
    fn has(&self, number: u8) -> bool {
        self.known_indices.get(usize::from(number)).is_some_and(|place| *place > 0)
    }

    /// Whether this transaction was preceded by an event for it without contract messages.
    fn completes_earlier_event(&self) -> bool {
        self.others.binary_search_by(|(name, _)| (**name).cmp(COMPLETES_FIELD)).is_ok()
    }

    /// Whether all the fields that [`EventFacts`] requires of a chain event are present.
    fn has_required_chain_fields(&self) -> bool {
        self.text(REGISTRY).is_some()
            && self.text(EVENT_TYPE).is_some()
            && self.get_exact(TIMESTAMP).is_some_and(CachedField::is_timestamp)
            && self.text(OCCURRENCE).is_some_and(|id| Uuid::try_parse(id).is_ok())
    }

    #[inline(always)]
    fn put(&mut self, name: Cow<'e, str>, field: CachedField<'e>) {
        match known_id(&name) {
            Some(number) => self.set(number, field),
            None => self.others.push((name, field)),
        }
    }

    #[inline(always)]
    fn set(&mut self, number: u8, field: CachedField<'e>) {
        let Some(place) = self.known_indices.get_mut(usize::from(number)) else { return };
        let before = usize::from(*place).checked_sub(1).and_then(|index| self.values.get_mut(index));
        match before {
            Some(before) => *before = field,
            None => {
                self.values.push(field);
                // The length fits in a `u8`, because there are no more values than well-known names.
                *place = u8::try_from(self.values.len()).unwrap_or(0);
            }
        }
    }

    /// Sets the signer field, overriding any payload member of the same name.
    fn set_signer(&mut self, is_node_event: bool) {
        if is_node_event {
            self.set(SIGNED_BY_NODE, CachedField::from(&signer::TRUE));
        } else {
            self.known_indices[usize::from(SIGNED_BY_NODE)] = 0;
        }
    }

    fn sort(&mut self) {
        self.others.sort_by(|(left, _), (right, _)| left.cmp(right));
    }
}

impl<'e> Deserialize<'e> for EventViewFields<'e> {
    fn deserialize<D: Deserializer<'e>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(FieldsVisitor)
    }
}

struct FieldsVisitor;

impl<'e> Visitor<'e> for FieldsVisitor {
    type Value = EventViewFields<'e>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'e>>(self, mut members: A) -> Result<EventViewFields<'e>, A::Error> {
        let mut fields = EventViewFields::new();
        while let Some(MemberName(name)) = members.next_key()? {
            fields.put(name, CachedField::new(members.next_value()?));
        }
        fields.sort();
        Ok(fields)
    }
}
