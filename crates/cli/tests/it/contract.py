"""Typed calls with the client that `openapi-python-client` made of the API's description. It fails where an answer is not of its type."""

import json
from uuid import UUID, uuid4

from bowline_api import AuthenticatedClient
from bowline_api.api.consumers import create_consumer
from bowline_api.api.ingest import ingest_events
from bowline_api.api.prove import create_commitment
from bowline_api.api.read import get_event, list_events
from bowline_api.models import CreateRequest, IngestRequest, NewConsumerRequest, StandardRefusal
from bowline_api.types import UNSET

with open("given.json", encoding="utf-8") as file:
    given = json.load(file)
stream = {"tenant_id": UUID(given["tenant_id"]), "store_id": UUID(given["store_id"])}
client = AuthenticatedClient(base_url=given["url"], token=given["key"], prefix="", auth_header_name="X-API-Key")

ingested = ingest_events.sync(client=client, body=IngestRequest.from_dict(given["batch"]))
assert (ingested.events_accepted, ingested.events_rejected) == (3, 0), ingested
assert [receipt.sequence_number for receipt in ingested.receipts] == [1, 2, 3], ingested

numbers, cursor = [], UNSET
while cursor is not None:
    page = list_events.sync(client=client, cursor=cursor, limit=2, **stream)
    numbers += [event.sequence_number for event in page.events]
    cursor = page.next_
assert numbers == [1, 2, 3], numbers

commitment = create_commitment.sync(client=client, body=CreateRequest(**stream))
assert (commitment.sequence_start, commitment.sequence_end) == (1, 3), commitment
assert commitment.committed_at.tzinfo is not None, commitment

consumer = create_consumer.sync(client=client, body=NewConsumerRequest(name="billing", **stream))
assert consumer.data.lag_events == 3, consumer

missing = get_event.sync(client=client, event_id=str(uuid4()), **stream)
assert isinstance(missing, StandardRefusal) and missing.error.code == "EVENT_NOT_FOUND", missing
