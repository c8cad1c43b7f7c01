//! Points out parts of a valid workflow that approve more easily than their author probably expects.
//!
//! A warning never prevents publication.

use super::{Analysis, Definition, Outcome, Problem, Transition};
use crate::condition::can_all_hold;

impl Definition {
    /// The warnings for a workflow whose outcomes are resolved.
    pub(crate) fn warnings(&self) -> Vec<Problem> {
        let analysis = Analysis::of(self);
        let mut warnings = Vec::new();
        for (index, state) in self.states.iter().enumerate() {
            let message = match state.escalate_to {
                Some(to) if analysis.outcome(to) == Some(Outcome::Approved) => {
                    format!(
                        "a request that nobody decides in `{}` is approved when its deadline passes",
                        state.name
                    )
                }
                Some(_) if state.sla_hours.is_some() && state.escalation_hours.is_none() => {
                    format!(
                        "`{}` has no escalationHours, so it escalates after {} days",
                        state.name, self.escalation_days
                    )
                }
                _ => continue,
            };
            warnings.push(Problem::new(format!("states[{index}]"), message));
        }
        for (index, rule) in self.transitions.iter().enumerate() {
            if matches!(analysis.outcome(rule.to_state), None | Some(Outcome::Approved)) {
                let path = format!("transitions[{index}]");
                let found = [self.access_warning(rule, &analysis), self.overlap_warning(index)];
                warnings
                    .extend(found.into_iter().flatten().map(|message| Problem::new(path.clone(), message)));
            }
        }
        warnings.extend(self.field_warnings());
        warnings
    }

    fn access_warning(&self, rule: &Transition, analysis: &Analysis) -> Option<String> {
        let name = &rule.name;
        if self.state(rule.from_state)?.is_initial {
            let is_unconditional_approval =
                analysis.outcome(rule.to_state).is_some() && rule.conditions.is_empty();
            return is_unconditional_approval.then(|| {
                format!("`{name}` leaves the initial state, where requesters can approve their own requests")
            });
        }
        let is_open =
            rule.required_roles.is_empty() && rule.approvers.is_none() && !analysis.is_reserved(rule, None);
        is_open
            .then(|| format!("`{name}` has no requiredRoles, so every participant of a request can take it"))
    }

    fn overlap_warning(&self, index: usize) -> Option<String> {
        let rule = &self.transitions[index];
        let other = self.transitions[..index].iter().position(|other| {
            (other.from_state, other.to_state) == (rule.from_state, rule.to_state)
                && can_all_hold(&other.conditions.iter().chain(&rule.conditions).collect::<Vec<_>>())
        })?;
        Some(format!(
            "`{}` and transitions[{other}] can apply to the same request, and either one is then enough",
            rule.name
        ))
    }
}
