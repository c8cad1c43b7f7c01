//! `bowline-bench approvals` benchmarks approvals on a scratch embedded store, without a server. It measures
//! decisions per second, inbox latency among many approvals, projection rebuilds and proofs. The `groups`
//! module covers many groups and deadlines.
//!
//! People act concurrently, each with their own key and session. Everything is signed and durable.

mod groups;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use bowline_approvals::proof::{Pins, verify};
use bowline_approvals::{
    Action, ApprovalApiError, ApprovalService, ApprovalsProjection, Caller, FOLLOWER, Instance,
    NewApprovalInstance, NewPerson, approvals_stream,
};
use bowline_event_log::{EventLogDependencies, EventLogService};
use bowline_node::{Config, DataFolder, open_store};
use bowline_projection::{Projector, ProjectorSettings as Pace};
use bowline_runtime::{Clock, ShutdownSignal, TaskSupervisor};
use bowline_store::EventLogStore;
use bowline_types::{Secret, TenantId};
use clap::Args;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use hdrhistogram::Histogram;
use serde_json::json;
use uuid::Uuid;

use self::groups::OffsetSystemClock;
use crate::settings::BenchSettings;
use crate::{bodies, shown};

/// Number of people acting concurrently.
const PEOPLE: usize = 32;
/// Number of approvals started concurrently during unmeasured setup.
const SETUP_CONCURRENCY: usize = 256;
const STAFF: &str = "STAFF";
const PASSWORD: &str = "correct horse battery";
/// Number of inbox queries. Debug builds use few, since they only test the generator and their timings are
/// meaningless.
const INBOX_QUERIES: usize = if cfg!(debug_assertions) { 20 } else { 1_000 };
const PROOFS: usize = INBOX_QUERIES / 10;
const DOCUMENTS: usize = 20;
const TRANSITIONS: usize = 50;
const POLL: Duration = Duration::from_millis(10);

/// `bowline-bench approvals`.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Total number of approvals when the inbox is queried
    #[arg(long, value_name = "N", default_value_t = 100_000)]
    instances: usize,
    /// Number of those approvals that are in the queried inbox
    #[arg(long, value_name = "N", default_value_t = 10_000)]
    open: usize,
    /// Number of decisions to measure
    #[arg(long, value_name = "N", default_value_t = 10_000)]
    decisions: usize,
    /// Number of approvals that await one of 3,000 groups and become overdue simultaneously
    #[arg(long, value_name = "N", default_value_t = 100_000)]
    deadlines: usize,
}

/// An organization with a workflow and its people.
struct BenchOrganization {
    approval_service: ApprovalService,
    store: Arc<dyn EventLogStore>,
    tenant_id: TenantId,
    workflow_id: Uuid,
    people: Vec<Caller>,
}

fn rejection_error(rejection: ApprovalApiError) -> anyhow::Error {
    anyhow!("{}: {}", rejection.code(), rejection.message())
}

/// Returns a latency percentile in milliseconds.
fn percentile(times: &Histogram<u64>, percent: f64) -> f64 {
    times.value_at_percentile(percent) as f64 / 1_000.0
}

impl BenchOrganization {
    async fn open(store: Arc<dyn EventLogStore>, clock: Arc<dyn Clock>) -> Result<Self> {
        let signer = bodies::signer()?;
        let key = signer.key.public().to_bytes();
        store.register_sequencer_key(signer.sequencer_id, key, clock.now()).await?;
        let dependencies = EventLogDependencies { store: Arc::clone(&store), signer, clock, payloads: None };
        let (service, line) = EventLogService::build(&bowline_event_log::Config::default(), dependencies);
        service.spawn(&TaskSupervisor::new(ShutdownSignal::new()));
        let approval_service = ApprovalService::new(
            line,
            &Secret::new("of this run alone"),
            bowline_approvals::Config::default(),
        );
        Self::with_new_organization(approval_service, store).await
    }

    async fn with_new_organization(
        approval_service: ApprovalService,
        store: Arc<dyn EventLogStore>,
    ) -> Result<Self> {
        let tenant_id = TenantId::random();
        let mut organization =
            Self { approval_service, store, tenant_id, workflow_id: Uuid::nil(), people: Vec::new() };
        for number in 0..PEOPLE {
            let person = organization
                .create_person(format!("person{number}"), BTreeSet::from([STAFF.to_owned()]))
                .await?;
            organization.people.push(person);
        }
        organization.workflow_id = organization.publish([STAFF, STAFF]).await?;
        Ok(organization)
    }

    /// Creates a person and signs them in.
    async fn create_person(&self, login: String, roles: BTreeSet<String>) -> Result<Caller> {
        let Self { approval_service, tenant_id, .. } = self;
        let new = NewPerson {
            login: login.clone(),
            name: login.clone(),
            roles,
            password: Some(PASSWORD.to_owned()),
            public_key: None,
        };
        approval_service
            .add_person(&approval_service.operator(*tenant_id), new)
            .await
            .map_err(rejection_error)?;
        // Use a random address, because sign-ins are rate-limited per address.
        let here = IpAddr::V4(Ipv4Addr::from_bits(Uuid::new_v4().as_fields().0));
        let signed_in =
            approval_service.sign_in(*tenant_id, &login, PASSWORD, here).await.map_err(rejection_error)?;
        approval_service.authenticate_session(signed_in.token.reveal()).await.map_err(rejection_error)
    }

    /// Publishes a workflow in which one role submits and another decides.
    async fn publish(&self, [submits, decides]: [&str; 2]) -> Result<Uuid> {
        let step = |from: u8, to: u8, role: &str| json!({ "fromState": from, "toState": to, "name": "Step", "requiredRoles": [role], "fourEyes": false });
        let definition = serde_json::from_value(json!({
            "name": "Purchase",
            "states": [
                {"id": 0, "name": "Draft", "isInitial": true},
                {"id": 1, "name": "Pending"},
                {"id": 2, "name": "Checked"},
                {"id": 10, "name": "Approved", "isTerminal": true},
            ],
            "transitions": [step(0, 1, submits), step(1, 2, decides), step(2, 1, decides), step(1, 10, decides)],
        }))?;
        let operator = self.approval_service.operator(self.tenant_id);
        Ok(self.approval_service.publish(&operator, None, definition).await.map_err(rejection_error)?.id)
    }

    fn person(&self, number: usize) -> &Caller {
        &self.people[number % PEOPLE]
    }

    async fn start_approval(&self, who: &Caller) -> Result<Instance> {
        self.start_approval_in(who, self.workflow_id).await
    }

    async fn start_approval_in(&self, who: &Caller, workflow_id: Uuid) -> Result<Instance> {
        let new = NewApprovalInstance {
            workflow_id,
            title: "A printer".to_owned(),
            data: json!({ "amount": 700 }),
        };
        self.approval_service.start(who, new).await.map_err(rejection_error)
    }

    async fn transition(&self, who: &Caller, id: Uuid, to_state: u8) -> Result<Instance> {
        self.approval_service
            .act(who, id, Action::Transition { to_state, comment: None })
            .await
            .map_err(rejection_error)
    }

    /// Measures decisions per second and their latencies.
    async fn measure_decisions(&self, count: usize) -> Result<(f64, Histogram<u64>)> {
        let waiting = stream::iter(0..count).map(|number| async move {
            let who = self.person(number);
            let id = self.start_approval(who).await?.id;
            self.transition(who, id, 1).await?;
            Ok::<_, anyhow::Error>(id)
        });
        let waiting: Vec<Uuid> = waiting.buffer_unordered(PEOPLE).try_collect().await?;
        let mut times = Histogram::<u64>::new(3)?;
        let began = Instant::now();
        let decisions = stream::iter(waiting.into_iter().enumerate()).map(|(number, id)| async move {
            let began = Instant::now();
            self.transition(self.person(number + 1), id, 10).await?;
            Ok::<_, anyhow::Error>(began.elapsed())
        });
        let taken: Vec<Duration> = decisions.buffer_unordered(PEOPLE).try_collect().await?;
        let per_sec = count as f64 / began.elapsed().as_secs_f64();
        for time in taken {
            times.record(u64::try_from(time.as_micros())?)?;
        }
        Ok((per_sec, times))
    }

    /// Starts `count` drafts, of which `open` belong to the first person.
    async fn fill(&self, count: usize, open: usize) -> Result<()> {
        let drafts = stream::iter(0..count).map(|number| async move {
            let who = if number < open { self.person(0) } else { self.person(1 + number % (PEOPLE - 1)) };
            self.start_approval(who).await.map(drop)
        });
        drafts.buffer_unordered(SETUP_CONCURRENCY).try_collect().await
    }

    async fn head(&self) -> Result<u64> {
        Ok(self.store.head(approvals_stream(self.tenant_id)).await?.map_or(0, |head| head.head))
    }

    /// Waits until the projection reaches the end of the stream, and returns the number of events.
    async fn wait_for_projection(&self) -> Result<u64> {
        let stream = approvals_stream(self.tenant_id);
        let head = self.head().await?;
        while self.store.cursor(FOLLOWER, stream).await? < head {
            tokio::time::sleep(POLL).await;
        }
        Ok(head)
    }

    async fn measure_inbox(&self, who: &Caller) -> Result<Histogram<u64>> {
        let mut times = Histogram::<u64>::new(3)?;
        for _ in 0..INBOX_QUERIES {
            let began = Instant::now();
            self.approval_service.inbox(who, 50).await?;
            times.record(u64::try_from(began.elapsed().as_micros())?)?;
        }
        Ok(times)
    }

    /// Measures the time to create and to verify a proof of an approval with many steps and documents.
    async fn measure_proofs(&self) -> Result<(Histogram<u64>, Histogram<u64>)> {
        let who = self.person(0);
        let id = self.start_approval(who).await?.id;
        for number in 0..DOCUMENTS {
            let content = format!("document {number}").into_bytes();
            self.approval_service
                .put_document(who, id, format!("{number}.txt"), content)
                .await
                .map_err(rejection_error)?;
        }
        for number in 0..TRANSITIONS {
            self.transition(self.person(number), id, if number % 2 == 0 { 1 } else { 2 }).await?;
        }
        self.approval_service.prove(who, id, true).await.map_err(rejection_error)?;
        let mut creation_times = Histogram::<u64>::new(3)?;
        let mut checked = Histogram::<u64>::new(3)?;
        for _ in 0..PROOFS {
            let began = Instant::now();
            let proof = self.approval_service.prove(who, id, false).await.map_err(rejection_error)?;
            creation_times.record(u64::try_from(began.elapsed().as_micros())?)?;
            let text = serde_json::to_string(&proof)?;
            let began = Instant::now();
            verify(&text, &Pins::default())?;
            checked.record(u64::try_from(began.elapsed().as_micros())?)?;
        }
        Ok((creation_times, checked))
    }

    /// Rebuilds the rows in place while one person starts requests. Returns the rebuild's duration and that
    /// of the slowest concurrent write.
    async fn rebuild(&self) -> Result<(Duration, Duration)> {
        let approval_service = self.approval_service.clone();
        let operator = self.approval_service.operator(self.tenant_id);
        let head = self.wait_for_projection().await?;
        let rebuilding = tokio::spawn(async move {
            let began = Instant::now();
            let mut next = Some(0);
            while let Some(cursor) = next.filter(|cursor| *cursor < head) {
                let step = approval_service.rebuild(&operator, cursor).await.map_err(rejection_error)?;
                anyhow::ensure!(step.failures.is_empty(), "rows were not rebuilt: {:?}", step.failures);
                next = step.next;
            }
            Ok(began.elapsed())
        });
        let mut slowest = Duration::ZERO;
        while !rebuilding.is_finished() {
            let new = NewApprovalInstance {
                workflow_id: self.workflow_id,
                title: "Probe".to_owned(),
                data: json!({}),
            };
            let began = Instant::now();
            self.approval_service.start(self.person(1), new).await.map_err(rejection_error)?;
            slowest = slowest.max(began.elapsed());
        }
        Ok((rebuilding.await??, slowest))
    }
}

pub(crate) async fn run(settings: &BenchSettings, options: Options) -> Result<()> {
    let scratch = tempfile::tempdir()?;
    let folder = DataFolder::open(&scratch.path().join("data"))?;
    let (store, _) = open_store(&Config::default().store, folder.database(), true).await?;
    let forward = Arc::new(OffsetSystemClock::default());
    let clock: Arc<dyn Clock> = Arc::clone(&forward) as _;
    let organization = BenchOrganization::open(Arc::clone(&store), Arc::clone(&clock)).await?;
    let pace = Pace { poll: POLL, lease_ttl: Duration::from_secs(10) };
    let stopping = ShutdownSignal::new();
    let projector = Projector::new(
        ApprovalsProjection::new(store.engine()).with_outcome_events(organization.approval_service.clone()),
        Arc::clone(&store),
        clock,
        pace,
    );
    let projecting = tokio::spawn(projector.run(stopping.clone()));

    let (decisions_per_sec, decided) = organization.measure_decisions(options.decisions).await?;
    shown::print_status("decisions are measured; drafts are begun");
    organization.fill(options.instances, options.open.min(options.instances)).await?;
    organization.wait_for_projection().await?;
    let inbox_times = organization.measure_inbox(organization.person(0)).await?;
    shown::print_status("the inbox is measured; the projection is made anew");
    Projector::rebuild(store.as_ref(), &ApprovalsProjection::new(store.engine())).await?;
    let began = Instant::now();
    let events = organization.wait_for_projection().await?;
    let projected_per_sec = events as f64 / began.elapsed().as_secs_f64();
    let (rebuild, slowest_write) = organization.rebuild().await?;
    shown::print_status("groups and deadlines");
    let other =
        BenchOrganization::with_new_organization(organization.approval_service.clone(), Arc::clone(&store))
            .await?;
    let grouped = groups::measure(other, &forward, options.deadlines).await?;
    let (creation_times, checked) = organization.measure_proofs().await?;
    stopping.begin();
    projecting.await?;

    let results = [
        ("decisions_per_sec", decisions_per_sec),
        ("decision_p99_ms", percentile(&decided, 99.0)),
        ("inbox_p99_ms", percentile(&inbox_times, 99.0)),
        ("projected_per_sec", projected_per_sec),
        ("rebuild_secs", rebuild.as_secs_f64()),
        ("rebuild_write_max_ms", slowest_write.as_secs_f64() * 1_000.0),
        ("groups_inbox_p99_ms", grouped.inbox_p99_ms),
        ("deadline_p99_secs", grouped.deadline_p99_secs),
        ("proof_p50_ms", percentile(&creation_times, 50.0)),
        ("verify_p50_ms", percentile(&checked, 50.0)),
    ];
    if settings.is_json() {
        let mut output =
            json!({ "instances": options.instances, "open": options.open, "deadlines": options.deadlines });
        for (name, value) in results {
            output[name] = json!((value * 100.0).round() / 100.0);
        }
        return shown::print_line(&output.to_string());
    }
    shown::print_table(
        ["what", "figure"],
        results.map(|(name, value)| [name.to_owned(), format!("{value:.1}")]),
    )
}
