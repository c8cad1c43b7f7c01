//! Runs tasks that agents bid for: sends a call for proposals, selects one, and waits for the result.
//!
//! All agents with the capability are asked. Proposals are collected until there are enough or the deadline
//! passes. The best one is accepted, and all others are rejected, including late ones. Every task ends as
//! completed or failed. Tasks are kept only in memory: a restart loses them, and an organization's oldest
//! finished tasks are evicted to make space for its new ones. Comparing proposals is left to `tender`.

use std::cmp::Reverse;
use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bowline_runtime::{Clock, Quota};
use bowline_types::{TenantId, Timestamp};
use tokio::time::{Instant, timeout_at};
use uuid::Uuid;

use super::task::{ContractNetTask, ContractNetTaskRequest, TaskProposal, TaskState};
use super::tender::{PostAwardReply, ProposalRound, classify_reply};
use super::{AgentMessageRouter, MessageOrigin, ReplyStream, SendOutcome};
use crate::host::AgentRegistry;
use crate::model::{
    ConversationId, FailureReason, Message, MessageContent, MessageDraft, MessageParty, Performative,
    ReceiverSelection, SendError,
};
use crate::rare_events;

/// The protocol name on a task's messages.
const PROTOCOL: &str = "contract-net";

/// The memory limit for all retained tasks, in bytes.
const TASKS_BYTES_MAX: u64 = 64 << 20;

/// An upper bound on the size of a task, and of each of its proposals, in bytes.
const ENTRY_BYTES: u64 = 2 << 10;

/// The maximum number of bytes retained of a proposal or an error text.
const TEXT_BYTES_MAX: usize = 1 << 10;

/// The tasks of all organizations. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct ContractNetService(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    router: AgentMessageRouter,
    registry: AgentRegistry,
    clock: Arc<dyn Clock>,
    /// Each organization's tasks, in the order in which they started.
    tasks_by_tenant: Mutex<HashMap<TenantId, VecDeque<TaskEntry>>>,
    bytes: Quota,
}

#[derive(Debug)]
struct TaskEntry {
    task: ContractNetTask,
    /// The bytes charged to the quota for this task.
    bytes: u64,
}

/// A task in progress.
struct ContractNetRun {
    tasks: ContractNetService,
    task_id: Uuid,
    request: ContractNetTaskRequest,
    origin: MessageOrigin,
    replies: ReplyStream,
}

/// The agent that won the task, and the ID of the message that awarded it.
struct TaskAward {
    agent: MessageParty,
    message_id: String,
}

impl ContractNetService {
    /// Creates an empty task table.
    pub(crate) fn new(router: AgentMessageRouter, registry: AgentRegistry, clock: Arc<dyn Clock>) -> Self {
        let bytes = Quota::new(TASKS_BYTES_MAX);
        Self(Arc::new(Inner { router, registry, clock, tasks_by_tenant: Mutex::default(), bytes }))
    }

    /// Sends the call for proposals and returns the task's initial state. A background task performs the
    /// remaining steps.
    pub(crate) async fn begin(
        &self,
        tenant_id: TenantId,
        by: &str,
        request: ContractNetTaskRequest,
    ) -> Result<ContractNetTask, SendError> {
        request.check()?;
        if !self.evict_to_fit(tenant_id, ENTRY_BYTES * (1 + request.proposals_max as u64)) {
            let problem = "the organization has too many tasks in progress; try again later";
            return Err(SendError::new(FailureReason::ResourceExhausted, problem));
        }
        let conversation_id = ConversationId::random();
        let answers = self.0.router.subscribe_to_replies(tenant_id, &conversation_id);
        let origin = MessageOrigin { tenant_id, sender: MessageParty::Client(by.into()), cause: None };
        let began_at = self.0.clock.now();
        let called = self
            .0
            .router
            .send(origin.clone(), call_for_proposals(&request, &conversation_id, began_at))
            .await?;
        let task = ContractNetTask {
            task_id: Uuid::new_v4(),
            conversation_id,
            capability: request.capability.clone(),
            state: TaskState::Calling,
            by: by.to_owned(),
            asked: called.receivers.len(),
            proposals: Vec::new(),
            winner: None,
            answer: None,
            problem: None,
            began_at,
            ended_at: None,
        };
        self.add(tenant_id, task.clone(), request.proposals_max);
        let run =
            ContractNetRun { tasks: self.clone(), task_id: task.task_id, request, origin, replies: answers };
        bowline_runtime::spawn(run.run(task.asked));
        Ok(task)
    }

    /// Returns a task, restricted to `tenant_id` if one is given.
    pub(crate) fn get(&self, tenant_id: Option<TenantId>, task_id: Uuid) -> Option<ContractNetTask> {
        let known = self.lock_tasks();
        let task = tasks_of(&known, tenant_id).find(|task| task.task_id == task_id);
        task.cloned()
    }

    /// Lists the most recent tasks of one organization, or of all organizations, newest first.
    pub(crate) fn list(&self, tenant_id: Option<TenantId>, limit: usize) -> Vec<ContractNetTask> {
        let known = self.lock_tasks();
        let mut tasks: Vec<&ContractNetTask> = tasks_of(&known, tenant_id).collect();
        tasks.sort_by_key(|task| Reverse(task.began_at));
        tasks.into_iter().take(limit).cloned().collect()
    }

    /// Evicts the organization's finished tasks until its quota can hold `bytes` more. Returns false if that
    /// is not possible.
    fn evict_to_fit(&self, tenant_id: TenantId, bytes: u64) -> bool {
        let mut known = self.lock_tasks();
        while !self.0.bytes.has_capacity(tenant_id, bytes) {
            let Some(tasks) = known.get_mut(&tenant_id) else { return false };
            let ended = tasks.iter().position(|known| known.task.ended_at.is_some());
            let Some(gone) = ended.and_then(|number| tasks.remove(number)) else { return false };
            self.0.bytes.release(tenant_id, gone.bytes);
        }
        true
    }

    fn add(&self, tenant_id: TenantId, task: ContractNetTask, proposals_max: usize) {
        let bytes = ENTRY_BYTES * (1 + task.asked.min(proposals_max) as u64);
        self.0.bytes.charge(tenant_id, bytes);
        self.lock_tasks().entry(tenant_id).or_default().push_back(TaskEntry { task, bytes });
    }

    fn update(&self, tenant_id: TenantId, task_id: Uuid, change: impl FnOnce(&mut TaskEntry)) {
        let mut known = self.lock_tasks();
        let mut tasks = known.get_mut(&tenant_id).into_iter().flatten();
        if let Some(known) = tasks.find(|known| known.task.task_id == task_id) {
            change(known);
        }
    }

    /// Finishes a task, and replaces its estimated size in the quota with the actual size.
    fn finish(&self, tenant_id: TenantId, task_id: Uuid, outcome: Result<MessageContent, String>) {
        let result_bytes = outcome.as_ref().map_or(0, |answer| answer.as_str().len() as u64);
        let has_capacity = self.evict_to_fit(tenant_id, result_bytes);
        self.update(tenant_id, task_id, |known| {
            let task = &mut known.task;
            (task.state, task.answer, task.problem) = match outcome {
                Ok(answer) if has_capacity => (TaskState::Completed, Some(answer), None),
                Ok(_) => {
                    let problem = format!("not enough capacity to store its reply of {result_bytes} bytes");
                    (TaskState::Completed, None, Some(problem))
                }
                Err(problem) => (TaskState::Failed, None, Some(problem)),
            };
            let now = self.0.clock.now();
            task.ended_at = Some(now);
            let micros = now.micros().saturating_sub(task.began_at.micros());
            let took = Duration::from_micros(u64::try_from(micros).unwrap_or(0));
            rare_events::task_ended(took, task.state == TaskState::Completed);
            let result_bytes = task.answer.as_ref().map_or(0, |_| result_bytes);
            let bytes = ENTRY_BYTES * (1 + task.proposals.len() as u64) + result_bytes;
            self.0.bytes.release(tenant_id, known.bytes);
            self.0.bytes.charge(tenant_id, bytes);
            known.bytes = bytes;
        });
    }

    fn lock_tasks(&self) -> MutexGuard<'_, HashMap<TenantId, VecDeque<TaskEntry>>> {
        self.0.tasks_by_tenant.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ContractNetRun {
    async fn run(mut self, invited: usize) {
        let outcome = self.await_outcome(invited).await;
        self.tasks.finish(self.origin.tenant_id, self.task_id, outcome);
    }

    /// Returns the winning agent's result, or the reason why there is none.
    async fn await_outcome(&mut self, invited: usize) -> Result<MessageContent, String> {
        let tender = self.collect_proposals(invited).await;
        let award = self.award(&tender).await?;
        let deadline = Instant::now() + Duration::from_millis(self.request.work_ms);
        loop {
            let Ok(next) = timeout_at(deadline, self.replies.next()).await else {
                return Err(format!("the agent did not finish within {} ms", self.request.work_ms));
            };
            let message =
                next.ok_or("the node is shutting down, or the conversation has too many messages")?;
            match classify_reply(&message, &award.agent, &award.message_id) {
                PostAwardReply::Done => return Ok(message.content.clone()),
                PostAwardReply::GivenUp => {
                    let excerpt = truncate_text(message.content.as_str());
                    return Err(format!("the agent abandoned the task: {} {excerpt}", message.performative));
                }
                PostAwardReply::Late => self.reject(&message).await,
                PostAwardReply::Other => {}
            }
        }
    }

    /// Collects proposals until there are enough or the deadline passes.
    async fn collect_proposals(&mut self, invited: usize) -> ProposalRound {
        let deadline = Instant::now() + Duration::from_millis(self.request.deadline_ms);
        let mut tender = ProposalRound::new(&self.request, invited);
        while !tender.is_complete() {
            let Ok(Some(message)) = timeout_at(deadline, self.replies.next()).await else { break };
            if let Some(offer) = tender.record_reply(&message) {
                let is_short = message.content.as_str().len() <= TEXT_BYTES_MAX;
                let proposal = TaskProposal {
                    agent: self.tasks.0.registry.party_name(&message.sender),
                    value: offer.value,
                    content: is_short.then(|| message.content.clone()),
                    is_accepted: false,
                };
                self.update_task(|task| task.proposals.push(proposal));
            }
        }
        tender
    }

    /// Sends the task and its content to the best bidder that accepts the message, and rejects all other
    /// proposals.
    async fn award(&self, tender: &ProposalRound) -> Result<TaskAward, String> {
        let offers = tender.offers();
        let mut awarded = None;
        let mut problem = tender.no_winner_reason();
        for number in tender.ranking() {
            match self
                .reply(&offers[number].message, Performative::AcceptProposal, self.request.content.clone())
                .await
            {
                Ok(sent) => {
                    awarded = Some((number, sent.message_id.to_string()));
                    break;
                }
                Err(error) => problem = error.problem,
            }
        }
        let chosen = awarded.as_ref().map(|(number, _)| *number);
        if let Some(number) = chosen {
            self.update_task(|task| {
                task.state = TaskState::Awarded;
                if let Some(proposal) = task.proposals.get_mut(number) {
                    proposal.is_accepted = true;
                    task.winner = Some(proposal.agent.clone());
                }
            });
        }
        for (_, offer) in offers.iter().enumerate().filter(|(number, _)| Some(*number) != chosen) {
            self.reject(&offer.message).await;
        }
        let (number, message_id) = awarded.ok_or(problem)?;
        Ok(TaskAward { agent: offers[number].message.sender.clone(), message_id })
    }

    /// Rejects a proposal. A failure is ignored, because an agent that does not accept messages does not need
    /// to be notified.
    async fn reject(&self, proposal: &Arc<Message>) {
        if let Err(error) = self.reply(proposal, Performative::RejectProposal, MessageContent::null()).await {
            tracing::debug!(component = "agents", problem = error.problem, "Rejection not delivered");
        }
    }

    /// Replies to a proposal.
    async fn reply(
        &self,
        proposal: &Arc<Message>,
        performative: Performative,
        content: MessageContent,
    ) -> Result<SendOutcome, SendError> {
        let origin = MessageOrigin { cause: Some(Arc::clone(proposal)), ..self.origin.clone() };
        self.tasks.0.router.send_bypassing_intake(&origin, reply_draft(performative, content)).await
    }

    fn update_task(&self, change: impl FnOnce(&mut ContractNetTask)) {
        self.tasks.update(self.origin.tenant_id, self.task_id, |known| change(&mut known.task));
    }
}

fn tasks_of(
    known: &HashMap<TenantId, VecDeque<TaskEntry>>,
    tenant_id: Option<TenantId>,
) -> impl Iterator<Item = &ContractNetTask> {
    let tenants = known.iter().filter(move |(tenant, _)| tenant_id.is_none_or(|wanted| wanted == **tenant));
    tenants.flat_map(|(_, tasks)| tasks).map(|known| &known.task)
}

/// Builds the call for proposals.
fn call_for_proposals(
    request: &ContractNetTaskRequest,
    conversation_id: &ConversationId,
    now: Timestamp,
) -> MessageDraft {
    let deadline = now.micros().saturating_add_unsigned(request.deadline_ms * 1_000);
    MessageDraft {
        capability: Some(request.capability.clone()),
        selection: ReceiverSelection::Broadcast,
        conversation_id: Some(conversation_id.clone()),
        reply_by: Some(Timestamp::from_micros(deadline)),
        ..reply_draft(Performative::Cfp, request.content.clone())
    }
}

/// Builds a draft without a recipient, which makes it a reply to its cause.
fn reply_draft(performative: Performative, content: MessageContent) -> MessageDraft {
    MessageDraft {
        to: None,
        protocol: Some(PROTOCOL.to_owned()),
        ..MessageDraft::to("", performative, content)
    }
}

fn truncate_text(text: &str) -> &str {
    &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]
}
