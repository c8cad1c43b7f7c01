//! Which events triggers are about, and under which of their fields' values the index files a trigger.
//!
//! The entries of a trigger are not stored. They are computed again from its rule, and from the number of shapes ever
//! made at the time when it was filed; later shapes don't count for it.
//!
//! Each event needs one lookup for each shape, so a scope has room for few of them. One organization may make only as
//! many shapes as it leaves free for others, and a shape is removed with the last trigger that needs it.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::hash::RandomState;
use std::slice;

use bowline_types::TenantId;

use super::decimal::Decimal;
use super::field_name::FieldName;
use super::fields::selectivity;
use super::node::Expected;
use super::paths::{Equal, Form, IndexPath, index_paths};
use super::shape::Shape;
use super::trigger::Rule;
use super::view::EventView;
use super::{LINE, is_of_evm};

/// Shapes of one scope at most; a trigger that would need one more is filed under one field.
const SHAPES_MAX: usize = 64;

/// Shapes of one field each at most, beyond [`SHAPES_MAX`]; a trigger that would need one more is filed under another
/// field that has a shape, or under nothing.
const NARROW_SHAPES_MAX: usize = 128;

/// Places that combinations of listed values take at most.
pub(super) const PLACES_MAX: usize = 64;

/// The scopes of all triggers.
#[derive(Debug, Default)]
pub(super) struct Scopes {
    /// Triggers that are about every registry of an EVM chain.
    chains: Scope,
    /// Those about one registry.
    registries: HashMap<Box<str>, Scope>,
    /// Those about an organization's own events.
    lines: HashMap<TenantId, Scope>,
    /// Shapes that there have been.
    shapes_count: u32,
}

/// Triggers that are about the same events.
#[derive(Debug, Default)]
struct Scope {
    triggers_count: usize,
    shapes: Vec<UsedShape>,
}

/// A shape, and its use.
#[derive(Debug)]
struct UsedShape {
    shape: Shape,
    /// Paths of triggers that are filed under it.
    paths_count: usize,
    /// The organization that needed it first; none where there is only one.
    maker: Option<TenantId>,
}

/// A place of a trigger in the index.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct IndexEntry {
    /// The name of the values that the trigger asks for.
    pub(super) name: u64,
    pub(super) bound: Option<RankBound>,
}

/// A field that must be on one side of a number.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RankBound {
    pub(super) field: FieldName<'static>,
    /// Whether it must be at least that, or else at most.
    pub(super) at_least: bool,
    /// [`Decimal::rank`] of the number.
    pub(super) rank: u64,
}

impl Scopes {
    /// Files a trigger. Returns its entries, and the number of shapes ever made, with which the entries can be computed
    /// again.
    pub(super) fn add(&mut self, hashing: &RandomState, rule: &Rule) -> (Vec<IndexEntry>, u32) {
        let mut shapes_count = self.shapes_count;
        let maker = (rule.registry.as_deref() != Some(LINE)).then_some(rule.tenant_id);
        let scope = self.scope_mut(rule);
        scope.triggers_count += 1;
        let (chain, mut entries) = (chain_of(rule), Vec::new());
        for (equals, bound) in paths_of(rule, chain.as_ref()) {
            let chosen = choose(equals, |equals| scope.shape(equals, maker, &mut shapes_count));
            let Some((index, equals)) = chosen else { continue };
            scope.shapes[index].paths_count += 1;
            scope.shapes[index].file(hashing, &equals, bound.as_ref(), &mut entries);
        }
        self.shapes_count = shapes_count;
        (in_order(entries), shapes_count)
    }

    /// The entries of a trigger that was filed at this number of shapes.
    pub(super) fn entries(&self, hashing: &RandomState, rule: &Rule, shapes_count: u32) -> Vec<IndexEntry> {
        let Some(scope) = self.scope(rule) else { return Vec::new() };
        let (chain, mut entries) = (chain_of(rule), Vec::new());
        for (equals, bound) in paths_of(rule, chain.as_ref()) {
            let chosen = choose(equals, |equals| scope.known(equals, shapes_count));
            let Some((index, equals)) = chosen else { continue };
            scope.shapes[index].file(hashing, &equals, bound.as_ref(), &mut entries);
        }
        in_order(entries)
    }

    /// Forgets a trigger that was filed at this number of shapes, and returns its entries.
    pub(super) fn remove(
        &mut self,
        hashing: &RandomState,
        rule: &Rule,
        shapes_count: u32,
    ) -> Vec<IndexEntry> {
        let entries = self.entries(hashing, rule, shapes_count);
        let (scope, chain) = (self.scope_mut(rule), chain_of(rule));
        for (equals, _) in paths_of(rule, chain.as_ref()) {
            if let Some((index, _)) = choose(equals, |equals| scope.known(equals, shapes_count)) {
                scope.shapes[index].paths_count -= 1;
            }
        }
        scope.shapes.retain(|used| used.paths_count > 0);
        scope.triggers_count -= 1;
        if scope.triggers_count == 0 {
            match rule.registry.as_deref() {
                None => self.chains = Scope::default(),
                Some(LINE) => drop(self.lines.remove(&rule.tenant_id)),
                Some(registry) => drop(self.registries.remove(registry)),
            }
        }
        entries
    }

    /// The organizations with triggers on their own streams.
    pub(super) fn lines(&self) -> impl Iterator<Item = TenantId> {
        self.lines.keys().copied()
    }

    /// The shapes of all triggers that may be about an event.
    pub(super) fn shapes(&self, event: &EventView<'_>) -> impl Iterator<Item = &Shape> {
        let scopes = match event.tenant_id {
            Some(tenant_id) => [self.lines.get(&tenant_id), None],
            None if event.is_blank() => [None, None],
            None if !is_of_evm(event.registry()) => [self.registries.get(event.registry()), None],
            None => [Some(&self.chains), self.registries.get(event.registry())],
        };
        scopes.into_iter().flatten().flat_map(|scope| &scope.shapes).map(|used| &used.shape)
    }

    /// Bytes of memory that they take, about.
    pub(super) fn bytes(&self) -> usize {
        let scopes = self.registries.values().chain(self.lines.values());
        let shapes = scopes.chain([&self.chains]).flat_map(|scope| &scope.shapes);
        let tables = self.registries.capacity() + self.lines.capacity();
        let bytes = |used: &UsedShape| size_of::<UsedShape>() + used.shape.names_bytes();
        tables * size_of::<(TenantId, Scope)>() + shapes.map(bytes).sum::<usize>()
    }

    #[cfg(test)]
    pub(super) fn is_bare(&self) -> bool {
        self.chains.shapes.is_empty() && self.registries.is_empty() && self.lines.is_empty()
    }

    fn scope(&self, rule: &Rule) -> Option<&Scope> {
        match rule.registry.as_deref() {
            None => Some(&self.chains),
            Some(LINE) => self.lines.get(&rule.tenant_id),
            Some(registry) => self.registries.get(registry),
        }
    }

    fn scope_mut(&mut self, rule: &Rule) -> &mut Scope {
        match rule.registry.as_deref() {
            None => &mut self.chains,
            Some(LINE) => self.lines.entry(rule.tenant_id).or_default(),
            Some(registry) => self.registries.entry(registry.into()).or_default(),
        }
    }
}

impl Scope {
    /// The shape of these fields, if it existed at this number of shapes.
    fn known(&self, equals: &[Equal<'_>], shapes_count: u32) -> Option<usize> {
        let is_it = |used: &UsedShape| used.shape.number() <= shapes_count && used.shape.is_of(equals);
        self.shapes.iter().position(is_it)
    }

    /// The shape of these fields, which is made if there is room for it.
    fn shape(
        &mut self,
        equals: &[Equal<'_>],
        maker: Option<TenantId>,
        shapes_count: &mut u32,
    ) -> Option<usize> {
        if let Some(known) = self.known(equals, u32::MAX) {
            return Some(known);
        }
        let max = match equals.len() {
            0 => usize::MAX,
            1 => NARROW_SHAPES_MAX,
            _ => SHAPES_MAX,
        };
        let left = max.saturating_sub(self.shapes.len());
        let made = self.shapes.iter().filter(|used| maker.is_some() && used.maker == maker).count();
        if made >= left {
            return None;
        }
        *shapes_count = shapes_count.saturating_add(1);
        self.shapes.push(UsedShape { shape: Shape::new(*shapes_count, equals), paths_count: 0, maker });
        Some(self.shapes.len() - 1)
    }
}

impl UsedShape {
    /// Adds the places of a path with these values.
    fn file(
        &self,
        hashing: &RandomState,
        equals: &[Equal<'_>],
        bound: Option<&RankBound>,
        entries: &mut Vec<IndexEntry>,
    ) {
        let names = self.shape.names_of(hashing, equals).into_iter();
        entries.extend(names.map(|name| IndexEntry { name, bound: bound.cloned() }));
    }
}

/// The value that the chain's id must have.
fn chain_of(rule: &Rule) -> Option<Expected> {
    rule.chain_id.and_then(|chain_id| Decimal::parse(&chain_id.to_string())).map(Expected::Number)
}

/// The fields that a trigger's paths ask for, each path with its bound.
fn paths_of<'r>(
    rule: &'r Rule,
    chain: Option<&'r Expected>,
) -> impl Iterator<Item = (Vec<Equal<'r>>, Option<RankBound>)> {
    index_paths(&rule.conditions).into_iter().map(move |path| {
        let IndexPath { mut equals, bounds } = path;
        if let Some(chain) = chain {
            equals.push(Equal { field: "chain_id", form: Form::Number, values: vec![chain] });
        }
        let bound = bounds.first().map(|bound| RankBound {
            field: FieldName::of(bound.field).into_owned(),
            at_least: bound.at_least,
            rank: bound.number.rank(),
        });
        (fitting(equals), bound)
    })
}

/// The equalities of a path that a shape can have without too many combinations of values, in the order of the shape's
/// fields.
fn fitting(mut equals: Vec<Equal<'_>>) -> Vec<Equal<'_>> {
    // Fields with the fewest values come first; a field that is named twice is used once.
    equals.sort_by_key(|equal| (equal.values.len(), u8::MAX - selectivity(equal.field)));
    let mut places = 1;
    let mut kept: Vec<Equal<'_>> = Vec::new();
    for equal in equals {
        let fits = places * equal.values.len() <= PLACES_MAX || kept.is_empty();
        if fits && !kept.iter().any(|known| known.field == equal.field) {
            places *= equal.values.len();
            kept.push(equal);
        }
    }
    kept.sort_by(|left, right| (left.field, left.form).cmp(&(right.field, right.form)));
    kept
}

/// The shape under which a path is filed, and the fields that are left of it: all, or the one for whose values there
/// are the fewest events, or none.
fn choose<'p>(
    mut equals: Vec<Equal<'p>>,
    mut shape_of: impl FnMut(&[Equal<'_>]) -> Option<usize>,
) -> Option<(usize, Vec<Equal<'p>>)> {
    if let Some(index) = shape_of(&equals) {
        return Some((index, equals));
    }
    equals.sort_by_key(|equal| Reverse(selectivity(equal.field)));
    let mut alone = equals.iter().enumerate();
    let found = alone.find_map(|(place, equal)| Some((place, shape_of(slice::from_ref(equal))?)));
    match found {
        Some((place, index)) => Some((index, vec![equals.swap_remove(place)])),
        None => Some((shape_of(&[])?, Vec::new())),
    }
}

/// Several values may have one name, and several paths one place.
fn in_order(mut entries: Vec<IndexEntry>) -> Vec<IndexEntry> {
    entries.sort_unstable();
    entries.dedup();
    entries
}
