//! A trigger's rule in few bytes: the form in which a process that matches keeps every enabled trigger.
//!
//! An event is held against the bytes themselves. The rule that its other users need is made only for a trigger that an
//! event passes, or that is taken out of the index. The bytes never leave the process, so their form may change.

use std::sync::Arc;

use bowline_types::{TenantId, Timestamp};
use uuid::Uuid;

use super::bytes::{Reader, Writer};
use super::node::Node;
use super::packed_node::{self, PackedNodes};
use super::trigger::{Rule, RuleAction, registry};
use super::view::{EventView, Fields};
use super::{LINE, REGISTRIES, is_of_evm};

/// Whether a condition remembers something.
const STATEFUL: u8 = 1;
/// Whether the trigger is about one chain.
const OF_CHAIN: u8 = 2;

/// In place of a registry's number: every registry.
const ANY_REGISTRY: u8 = 0;
/// In place of a registry's number: its name follows.
const OTHER_REGISTRY: u8 = u8::MAX;

/// Whether an action's jobs have another owner than the trigger.
const OF_OWNER: u8 = 1;
/// Whether an action has another id than the owner of its jobs.
const OWN_ID: u8 = 2;
const WANTS_RETRACTIONS: u8 = 4;

/// Where the next line of the cache begins, about; the first one has also what an allocation begins with.
const NEXT_LINE: usize = 56;

/// Bytes that an allocator keeps for itself, and of which an allocation is a multiple.
const ALLOCATOR_BYTES: (usize, usize) = (8, 16);

/// The counts of an `Arc`.
const ARC_BYTES: usize = 16;

/// A trigger's rule.
#[derive(Debug, Clone)]
pub(crate) struct PackedRule(Arc<[u8]>);

/// What decides which events a trigger is about.
struct Head<'b> {
    is_stateful: bool,
    chain_id: Option<u64>,
    registry: Option<&'b str>,
    tenant_id: TenantId,
}

impl PackedRule {
    pub(super) fn of(rule: &Rule) -> Self {
        let mut bytes = Writer::default();
        let of_chain = if rule.chain_id.is_some() { OF_CHAIN } else { 0 };
        bytes.byte(of_chain | if rule.is_stateful { STATEFUL } else { 0 });
        match rule.registry.as_deref() {
            None => bytes.byte(ANY_REGISTRY),
            Some(name) => match (1..).zip(REGISTRIES).find(|(_, known)| *known == name) {
                Some((number, _)) => bytes.byte(number),
                None => {
                    bytes.byte(OTHER_REGISTRY);
                    bytes.text(name);
                }
            },
        }
        if let Some(chain_id) = rule.chain_id {
            bytes.whole(chain_id);
        }
        bytes.fixed(rule.tenant_id.as_bytes());
        bytes.block(|bytes| rule.conditions.iter().for_each(|node| packed_node::write(bytes, node)));
        bytes.whole(rule.actions.len() as u64);
        bytes.fixed(&rule.created_at.micros().to_le_bytes());
        rule.actions.iter().for_each(|action| write_action(&mut bytes, rule.trigger_id, action));
        bytes.fixed(rule.trigger_id.as_bytes());
        Self(bytes.finish())
    }

    /// The rule as a whole.
    pub(crate) fn rule(&self) -> Rule {
        let (head, conditions, rest) = self.open();
        self.made(&head, conditions.compiled(), rest)
    }

    /// The rule for an event that passes. Conditions without memory have been held against it and are left out.
    ///
    /// It may take a hundred times the memory of the packed one, so whoever has many of these makes one at a time.
    pub(crate) fn matched(&self) -> Rule {
        let (head, conditions, rest) = self.open();
        self.made(&head, conditions.stateful(), rest)
    }

    /// The trigger's id.
    pub(crate) fn trigger_id(&self) -> Uuid {
        self.0.last_chunk().map_or(Uuid::nil(), |id| Uuid::from_bytes(*id))
    }

    pub(crate) fn tenant_id(&self) -> TenantId {
        self.open().0.tenant_id
    }

    /// Whether a condition remembers something.
    pub(crate) fn is_stateful(&self) -> bool {
        self.open().0.is_stateful
    }

    /// How many actions it has.
    pub(crate) fn actions_count(&self) -> usize {
        let (_, _, mut rest) = self.open();
        usize::try_from(rest.whole()).unwrap_or(usize::MAX)
    }

    /// Whether an event satisfies everything but what remembers.
    pub(super) fn passes(&self, event: &EventView<'_>) -> bool {
        #[cfg(test)]
        super::trap::spring(event);
        let (head, conditions, _) = self.open();
        let let_pass = |fields: &Fields<'_>| conditions.let_pass(fields);
        head.is_about(event)
            && let_pass(&event.fields)
            && event.without_messages.as_ref().is_none_or(|first| !let_pass(first))
    }

    /// Reads what holding an event against it reads first; what that is means nothing.
    pub(super) fn touch(&self) -> u8 {
        // A rule that passes is cloned, and its count may lie in the line before its bytes.
        let count = Arc::strong_count(&self.0) as u8;
        count ^ self.0.first().copied().unwrap_or(0) ^ self.0.get(NEXT_LINE).copied().unwrap_or(0)
    }

    /// Bytes of memory that it takes, with the allocator's.
    pub(super) fn bytes(&self) -> usize {
        let (own, multiple) = ALLOCATOR_BYTES;
        (ARC_BYTES + self.0.len() + own).next_multiple_of(multiple)
    }

    /// What comes before the conditions, the conditions, and what comes behind them.
    #[inline(always)]
    fn open(&self) -> (Head<'_>, PackedNodes<'_>, Reader<'_>) {
        let mut bytes = Reader::new(&self.0);
        let flags = bytes.byte();
        let registry = match bytes.byte() {
            ANY_REGISTRY => None,
            OTHER_REGISTRY => Some(bytes.text()),
            number => REGISTRIES.get(usize::from(number) - 1).copied(),
        };
        let chain_id = (flags & OF_CHAIN != 0).then(|| bytes.whole());
        let tenant_id = TenantId::from_bytes(bytes.fixed());
        let conditions = PackedNodes::new(bytes.block());
        (Head { is_stateful: flags & STATEFUL != 0, chain_id, registry, tenant_id }, conditions, bytes)
    }

    fn made(&self, head: &Head<'_>, conditions: Box<[Node]>, rest: Reader<'_>) -> Rule {
        let (mut rest, trigger_id) = (rest, self.trigger_id());
        let actions_count = rest.whole();
        let created_at = Timestamp::from_micros(i64::from_le_bytes(rest.fixed()));
        let actions = (0..actions_count).map(|_| read_action(&mut rest, trigger_id)).collect();
        Rule {
            trigger_id,
            tenant_id: head.tenant_id,
            chain_id: head.chain_id,
            registry: head.registry.map(registry),
            created_at,
            conditions,
            is_stateful: head.is_stateful,
            actions,
        }
    }
}

impl Head<'_> {
    /// The same as [`Rule::is_about`].
    fn is_about(&self, event: &EventView<'_>) -> bool {
        if event.is_blank() {
            return false;
        }
        match event.tenant_id {
            Some(tenant_id) => tenant_id == self.tenant_id && self.registry == Some(LINE),
            None => {
                self.chain_id.is_none_or(|chain_id| event.chain_id == Some(chain_id))
                    && self
                        .registry
                        .map_or(is_of_evm(event.registry()), |registry| registry == event.registry())
            }
        }
    }
}

fn write_action(bytes: &mut Writer, trigger_id: Uuid, action: &RuleAction) {
    let of_owner = if action.owner_id == trigger_id { 0 } else { OF_OWNER };
    let own_id = if action.action_id == action.owner_id { 0 } else { OWN_ID };
    bytes.byte(of_owner | own_id | if action.wants_retractions { WANTS_RETRACTIONS } else { 0 });
    if of_owner != 0 {
        bytes.fixed(action.owner_id.as_bytes());
    }
    if own_id != 0 {
        bytes.fixed(action.action_id.as_bytes());
    }
    bytes.text(&action.action_type);
    bytes.signed(action.priority.into());
}

fn read_action(bytes: &mut Reader<'_>, trigger_id: Uuid) -> RuleAction {
    let flags = bytes.byte();
    let mut id_if = |flag: u8, other: Uuid| {
        if flags & flag == 0 { other } else { Uuid::from_bytes(bytes.fixed()) }
    };
    let owner_id = id_if(OF_OWNER, trigger_id);
    let action_id = id_if(OWN_ID, owner_id);
    RuleAction {
        owner_id,
        action_id,
        action_type: bytes.text().into(),
        priority: i32::try_from(bytes.signed()).unwrap_or_default(),
        wants_retractions: flags & WANTS_RETRACTIONS != 0,
    }
}
