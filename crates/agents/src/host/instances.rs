//! Further instances of an agent: agents of their own, with the names NAME-2, NAME-3 and so on. The id of each is
//! derived from the first one's id.
//!
//! So the store needs no record of which agents belong together, and another agent with such a name is never taken for
//! an instance.

use std::sync::Arc;

use bowline_types::{AgentId, TenantId};

use super::{Agent, Registry};
use crate::model::deployment::instance_id;
use crate::model::{AgentName, ManifestError};

/// The number of the last instance that an agent can have.
const LAST: u32 = 100;

/// The name of an instance; none if it is too long.
pub(crate) fn instance_name(first: &AgentName, number: u32) -> Option<AgentName> {
    format!("{first}-{number}").parse().ok()
}

/// The instances of an agent beside the first one, in their order.
pub(crate) fn instances(registry: &Registry, first: &Agent) -> Vec<Arc<Agent>> {
    beyond(registry, first.id(), 1)
}

/// The instances with a number above `number`.
pub(crate) fn beyond(registry: &Registry, first: AgentId, number: u32) -> Vec<Arc<Agent>> {
    (number + 1..=LAST).filter_map(|number| registry.get(instance_id(first, number))).collect()
}

/// The agent whose instance this one is.
pub(crate) fn first_of(registry: &Registry, agent: &Agent) -> Option<AgentName> {
    let (first, number) = agent.name().as_str().rsplit_once('-')?;
    let first = registry.find(agent.tenant_id(), first)?;
    let is_instance = instance_id(first.id(), number.parse().ok()?) == agent.id();
    is_instance.then(|| first.name().clone())
}

/// Checks whether `count` instances of an agent can have their names.
///
/// # Errors
/// The first name that is too long, or another agent's.
pub(crate) fn check_names(
    registry: &Registry,
    tenant_id: TenantId,
    (first, name): (AgentId, &AgentName),
    count: u32,
) -> Result<(), ManifestError> {
    let problem = |problem| ManifestError { field: "scaling.instances", problem };
    for number in 2..=count {
        let name = instance_name(name, number);
        let name = name
            .ok_or_else(|| problem("the agent's name is too long to append an instance number".to_owned()))?;
        let present = registry.find(tenant_id, name.as_str());
        if present.is_some_and(|present| present.id() != instance_id(first, number)) {
            return Err(problem(format!("another agent is already named {name}")));
        }
    }
    Ok(())
}
