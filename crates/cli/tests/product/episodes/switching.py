"""A StateSet installation's history is imported, lost in a restore, and imported again."""

import json
import subprocess
from datetime import datetime

from database import Database
from deployment import ADMIN_KEY, check
from organization import action, trigger

SCHEMA = """
CREATE TABLE agent_signing_keys (tenant_id uuid, agent_id uuid, key_id int, public_key bytea, status text,
    created_at timestamptz);
CREATE TABLE ves_events (event_id uuid, ves_version int, tenant_id uuid, store_id uuid, source_agent_id uuid,
    agent_key_id int, entity_type text, entity_id text, event_type text, created_at text, sequenced_at timestamptz,
    payload_kind int, payload jsonb, payload_encrypted jsonb, payload_plain_hash bytea, payload_cipher_hash bytea,
    agent_signature bytea, sequence_number bigint);
CREATE TABLE ves_sequencer_receipts (event_id uuid);
CREATE TABLE ves_commitments (tenant_id uuid, store_id uuid);
"""
EVENTS = 5


def append(org, count, *options):
    file = org.site.folder / f"{org.id}.jsonl"
    file.write_text("{}\n" * count)
    stream = ["--tenant", org.id, "--store", org.id]
    return org.site.cli("append", file, *stream, "--event-type", "order.made", *options)


def insert(table, row):
    # PostgreSQL writes bytes as \\x and hex digits.
    text = json.dumps(row).replace('"0x', '"\\\\x')
    return f"INSERT INTO {table} SELECT * FROM jsonb_populate_record(NULL::{table}, $row${text}$row$);"


def fill(source, org):
    """The chain's follower has a store of its own, so it can order the events in StateSet's place."""
    site = org.site
    site.follower.wait_until_ready()
    elsewhere = ["--url", site.follower.url, "--api-key", ADMIN_KEY]
    append(org, EVENTS, *elsewhere)
    file = site.folder / f"{org.id}.ndjson"
    site.cli("export", "--tenant", org.id, "--store", org.id, "--out", file, *elsewhere)
    lines = [json.loads(line) for line in file.read_text().splitlines()]
    events = [line["event"] for line in lines if "event" in line]
    (key,) = [line["agent_key"] for line in lines if "agent_key" in line]
    key |= {"tenant_id": org.id, "key_id": 1, "status": "active", "created_at": events[0]["created_at"]}
    statements = [SCHEMA, insert("agent_signing_keys", key), *(insert("ves_events", event) for event in events)]
    psql = [source.programs / "psql", "-X", "-q", "-v", "ON_ERROR_STOP=1", source.url]
    subprocess.run(psql, input="\n".join(statements), text=True, check=True)
    return events


def history(events):
    return {event["event_id"]: datetime.fromisoformat(event["sequenced_at"]) for event in events}


def import_history(site, source):
    """On PostgreSQL, the other nodes keep running."""
    node = site.nodes[0]
    node.kill()
    report = site.cli("import", "--from", "stateset", source.url, "--config", node.config)
    node.start()
    site.wait_until_ready()
    return report["counts"]["events"]


def episode_alone_history_comes_along_again_after_a_restore(org):
    site = org.site
    receiver = org.receiver()
    org.apply(triggers=[trigger("notify", "order.made", action("rest", url=receiver.url))])
    source = Database(site.network)
    source.start()
    try:
        originals = fill(source, org)
        site.back_up()
        check(import_history(site, source)["imported"] == EVENTS, "the import is incomplete")
        check(history(org.events("order.made", org.id)) == history(originals), "the history differs from its source")
        yield
        site.restore()
        check(not org.events("order.made", org.id), "the restore kept the imported events")
        check(import_history(site, source)["imported"] == EVENTS, "the restored store counts as imported")
    finally:
        source.stop()
    found = history(org.events("order.made", org.id))
    check(list(found) == list(history(originals)), f"the history is {found}")
    # Verifiers take a receipt from before the restore for a lost one.
    check(min(found.values()) > max(history(originals).values()), f"the times are still {found}")
    (live,) = append(org, 1)["events"]
    check(live["sequence_number"] == EVENTS + 1, f"the client continued with {live}")
    yield
    org.drain(1)
    check([job["event_id"] for job in org.deliveries()] == [live["event_id"]], "imported history was delivered")


episode_alone_history_comes_along_again_after_a_restore.topologies = ("sqlite", "postgres-cluster")
