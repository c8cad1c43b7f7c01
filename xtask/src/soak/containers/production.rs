//! Takes the production deployment through a killed member, an upgrade, a silent database failover and a total loss.
//!
//! After each, every member must accept a write and export all acknowledged events, under the sequencer key that was
//! pinned at the start. The database is a single container, so this does not test PostgreSQL's replication.

use std::fs;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::pages::DocumentationPage;
use super::shell::OperatorShell;
use super::{CURRENT_TAG, NAME, remove_everything};

const MEMBERS: [&str; 3] = ["bowline-1", "bowline-2", "bowline-3"];
const POSTGRES_IMAGE: &str = "postgres:15-bookworm";
const ORGANIZATION: &str = "7b3c1f0e-5a7e-4c55-9d7e-0f3a1c2b4d5e";
/// The default of `approvals.sign_ins_max`.
const SIGN_INS_MAX: usize = 10;
/// How soon writes must resume once the database is writable.
const FAILOVER_MAX: Duration = Duration::from_secs(30);

struct ProductionDeployment {
    /// A shell in `deploy/production`.
    shell: OperatorShell,
    pinned_key: String,
    /// The markers in the payloads of the acknowledged events.
    acknowledged: Vec<String>,
}

pub(super) fn run(checkout: &OperatorShell) -> Result<()> {
    let mut manual = DocumentationPage::read(checkout, "docs/operations/deployment.md")?;
    let shell = checkout.in_subdirectory("deploy/production");
    write_settings(&shell)?;
    start_database(&shell)?;
    manual.run_section(&shell, "Compose")?;
    let pinned_key = sequencer_key(&shell, MEMBERS[0])?;
    let mut deployment = ProductionDeployment { shell, pinned_key, acknowledged: Vec::new() };
    deployment.check()?;

    deployment.shell = deployment.shell.with_env("BOWLINE_VERSION", CURRENT_TAG);
    deployment.upgrade(&mut manual).context("the upgrade")?;
    deployment.check_sign_in_limits().context("sign-ins through a proxy")?;
    deployment.kill_member().context("a killed member")?;
    deployment.fail_over_silently().context("the silent failover")?;
    deployment.recover_from_total_loss(&mut manual).context("the total loss")?;
    manual.require_all_run()
}

impl ProductionDeployment {
    fn upgrade(&mut self, manual: &mut DocumentationPage) -> Result<()> {
        let any_ready = "for port in 8081 8082 8083; do curl --fail --silent --max-time 10 127.0.0.1:$port/ready && exit; done";
        thread::scope(|scope| {
            let upgrade = scope.spawn(|| manual.run_section(&self.shell, "Replacing members"));
            while !upgrade.is_finished() {
                self.shell.run_quietly(any_ready).context("no member was ready")?;
                thread::sleep(Duration::from_millis(500));
            }
            upgrade.join().ok().context("the upgrade panicked")?
        })?;
        let images =
            self.shell.run(&format!("docker compose ps --format '{{{{.Image}}}}' {}", MEMBERS.join(" ")))?;
        ensure!(
            images.lines().eq([format!("{NAME}:{CURRENT_TAG}").as_str(); 3]),
            "the members run:\n{images}"
        );
        self.check()
    }

    /// Acts as a proxy on the host: one client's wrong passwords must not lock another client out.
    fn check_sign_in_limits(&self) -> Result<()> {
        let sign_in = |client: &str| {
            let body = format!(
                r#"{{"organizationId":"{ORGANIZATION}","login":"reviewer","password":"wrong password"}}"#
            );
            self.shell.run(&format!(
                "curl --silent --output /dev/null --write-out '%{{http_code}}' --header 'X-Forwarded-For: {client}' \
                 --header 'Content-Type: application/json' --data '{body}' 127.0.0.1:8081/approvals/api/v1/auth/login"
            ))
        };
        for _ in 0..SIGN_INS_MAX {
            sign_in("192.0.2.1")?;
        }
        let statuses = [sign_in("192.0.2.1")?, sign_in("192.0.2.2")?];
        ensure!(statuses == ["429", "401"], "the guessing client and another one got {statuses:?}");
        self.shell.run("docker compose exec -T bowline-1 bowline doctor --check exposure").map(drop)
    }

    fn kill_member(&mut self) -> Result<()> {
        self.shell.run("docker compose kill bowline-1")?;
        self.append("bowline-2")?;
        self.append("bowline-3")?;
        self.shell.run("docker compose start bowline-1")?;
        self.check()
    }

    /// Simulates a silent failover: the primary disappears without closing any connection, and its host
    /// name moves to another server that uses the same data.
    fn fail_over_silently(&mut self) -> Result<()> {
        // The successor joins the network first. If it got the primary's address, it would reset the old connections.
        self.shell.run(&format!(
            "docker run --detach --name {NAME}-successor {} --user postgres --entrypoint sh {POSTGRES_IMAGE} \
             -c 'until test -e /tmp/promote; do sleep 0.1; done; exec postgres'",
            database_options()
        ))?;
        self.shell.run(&format!("docker network disconnect {NAME} {NAME}-primary"))?;
        self.shell.run(&format!("docker rm --force {NAME}-primary"))?;
        self.shell.run(&format!("docker exec {NAME}-successor touch /tmp/promote"))?;
        self.shell
            .retry_until_success(&format!("docker exec {NAME}-successor pg_isready --host 127.0.0.1"))?;
        let writable_at = Instant::now();
        for member in MEMBERS {
            self.append(member)?;
        }
        let took = writable_at.elapsed();
        eprintln!("every member accepted a write {} s after the failover", took.as_secs());
        ensure!(took <= FAILOVER_MAX, "writes resumed only after {} s", took.as_secs());
        self.check()
    }

    /// Simulates a total loss, which only `.env` and a copy of the backups survive. Like a scheduled backup,
    /// the backup used here has no key files.
    fn recover_from_total_loss(&mut self, manual: &mut DocumentationPage) -> Result<()> {
        let account = format!("chain organization-account --organization {ORGANIZATION}");
        let account_before = query(&self.shell, MEMBERS[0], &account, "/data/account")?;
        let id = query(&self.shell, MEMBERS[0], "backup create --config /etc/bowline/bowline.yaml", "/id")?;
        let tar =
            format!("docker run --rm --interactive --volume {NAME}_backups:/backups alpine tar -C /backups");
        self.shell.run(&format!("{tar} -c . > backups.tar"))?;
        remove_everything(&self.shell)?;

        self.shell.run(&format!("{tar} -x < backups.tar"))?;
        start_database(&self.shell)?;
        manual.run_section(&self.shell, "Compose")?;
        manual.run_section(&self.shell.with_env("ID", id), "Backups and recovery")?;
        self.check()?;
        for member in MEMBERS {
            let account_after = query(&self.shell, member, &account, "/data/account")?;
            ensure!(
                account_after == account_before,
                "{member} has another chain account for the organization"
            );
        }
        Ok(())
    }

    fn check(&mut self) -> Result<()> {
        for member in MEMBERS {
            self.shell.retry_until_success(&format!(
                "docker compose exec -T {member} bowline doctor --check ready --check cluster_members"
            ))?;
            let key = sequencer_key(&self.shell, member)?;
            ensure!(key == self.pinned_key, "{member} signs with {key} instead of {}", self.pinned_key);
            self.append(member)?;
            let exec = format!("docker compose exec -T {member}");
            let file = format!("/tmp/export-{}.ndjson", self.acknowledged.len());
            self.shell.run(&format!("{exec} bowline export {} --out {file}", stream_options()))?;
            self.shell.run(&format!("{exec} bowline verify export {file} --sequencer-key {key}"))?;
            let export = self.shell.run(&format!("{exec} cat {file}"))?;
            for mark in &self.acknowledged {
                ensure!(export.contains(mark), "{member} has lost the event {mark}");
            }
        }
        Ok(())
    }

    fn append(&mut self, member: &str) -> Result<()> {
        let mark = format!("soak-{:04}", self.acknowledged.len());
        let append = format!("docker compose exec -T {member} bowline append {}", stream_options());
        self.shell.retry_until_success(&format!(r#"echo '{{"mark":"{mark}"}}' | {append}"#))?;
        self.acknowledged.push(mark);
        Ok(())
    }
}

/// Writes the manual's `.env` for a balancer on the host, and moves the members to the database's network.
fn write_settings(shell: &OperatorShell) -> Result<()> {
    let secret = || shell.run("od -An -tx1 -N32 /dev/urandom | tr -d ' \\n'");
    // This allowlist matches no client.
    let variables = format!(
        "DATABASE_URL=postgres://postgres:soak@database/bowline\nBOWLINE_SECRETS_KEY={}\nBOOTSTRAP_ADMIN_API_KEY={}\n\
         TRUST_PROXY_HEADERS=true\nTRUST_PROXY_ALLOWLIST=198.51.100.1\n",
        secret()?,
        secret()?
    );
    fs::write(shell.folder().join(".env"), variables).context("cannot write .env")?;
    let network = format!("networks: {{ default: {{ name: {NAME}, external: true }} }}\n");
    fs::write(shell.folder().join("compose.override.yaml"), network)
        .context("cannot write the Compose override")
}

fn start_database(shell: &OperatorShell) -> Result<()> {
    shell.run(&format!("docker network create {NAME}"))?;
    shell.run(&format!(
        "docker run --detach --name {NAME}-primary {} --env POSTGRES_PASSWORD=soak --env POSTGRES_DB=bowline {POSTGRES_IMAGE}",
        database_options()
    ))?;
    // The server that initializes the database listens only on a socket.
    shell.retry_until_success(&format!("docker exec {NAME}-primary pg_isready --host 127.0.0.1")).map(drop)
}

fn database_options() -> String {
    format!("--network {NAME} --network-alias database --volume {NAME}-database:/var/lib/postgresql/data")
}

fn stream_options() -> String {
    format!("--tenant {ORGANIZATION} --store {ORGANIZATION}")
}

fn sequencer_key(shell: &OperatorShell, member: &str) -> Result<String> {
    query(shell, member, "keys sequencer", "/keys/0/public_key")
}

/// Runs a `bowline` command in a member, and returns the text at a JSON pointer of its output.
fn query(shell: &OperatorShell, member: &str, command: &str, pointer: &str) -> Result<String> {
    let output = shell
        .retry_until_success(&format!("docker compose exec -T {member} bowline {command} --output json"))?;
    let response: Value = serde_json::from_str(&output).with_context(|| format!("cannot parse {output}"))?;
    let text = response.pointer(pointer).and_then(Value::as_str);
    text.map(str::to_owned).with_context(|| format!("{output} has no {pointer}"))
}
