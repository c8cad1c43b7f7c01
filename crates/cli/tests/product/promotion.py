"""Kills the PostgreSQL primary while clients write, and checks that no event is lost or repeated."""

import random
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

from deployment import Deployment, check, until
from organization import SECRET, Organization, action, trigger

WRITERS = 3
#: Events per writer, before the promotion and after it.
EVENTS_MIN = 3


def promote(site: Deployment) -> None:
    site.log("promote the standby")
    org, done = Organization(site, random.Random()), threading.Event()
    copy = action("append_event", event_type="copied", entity_type="write", entity_id="{{ event_id }}", store_id=org.id)
    org.apply(triggers=[trigger("copy", "shop.write", copy)])
    headers = {"Authorization": f"Bearer {SECRET}", "Content-Type": "application/cloudevents+json"}
    acknowledged: list[tuple[float, str]] = []

    def write() -> None:
        event = {"specversion": "1.0", "id": str(uuid.uuid4()), "source": "/shop", "type": "write"}

        def attempt() -> str | None:
            status, body = site.request("POST", org.source["path"], event, headers)
            return body["data"]["event_id"] if 200 <= status < 300 else None

        event_id = until("a write to be acknowledged", attempt)
        acknowledged.append((time.monotonic(), event_id))

    def keep_writing() -> None:
        while not done.is_set():
            write()
            # The pace keeps the events within one page.
            done.wait(0.2)

    def wait_for_writes() -> None:
        wanted = len(acknowledged) + WRITERS * EVENTS_MIN
        until("writes", lambda: len(acknowledged) >= wanted)

    with ThreadPoolExecutor(WRITERS) as pool:
        writers = [pool.submit(keep_writing) for _ in range(WRITERS)]
        try:
            wait_for_writes()
            killed = time.monotonic()
            site.database.promote()
            writable = time.monotonic()
            wait_for_writes()
        finally:
            done.set()
    for writer in writers:
        writer.result()
    resumed = min(at for at, _ in acknowledged if at > writable)
    print(f"promotion: writable after {writable - killed:.1f} s; writes resumed {resumed - writable:.1f} s later")
    site.wait_until_ready()

    expected = sorted(event_id for _, event_id in acknowledged)
    until("an effect of every write", lambda: len(org.events("copied", org.id)) >= len(expected))
    org.drain()
    copied = sorted(event["entity_id"] for event in org.events("copied", org.id))
    check(copied == expected, f"the promotion lost or repeated events: {expected} became {copied}")
