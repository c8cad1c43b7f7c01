// One event: its life as a timeline, its envelope, payload and receipt, and a check of all of it in this browser.

import type { Policy } from "bowline-ves/verifier";
import { address, get, getBytes, type Options } from "../../api/client";
import { unless } from "../../api/error";
import { parseExact } from "../../api/json";
import { type LineEvent, PUBLIC_TENANT, READ_MAX, streamOf } from "../../api/streams";
import type { Schema } from "../../api/types";
import { page } from "../../frame/page";
import type { Parameters } from "../../frame/place";
import { save } from "../../ui/browser";
import { CheckHere } from "../../ui/Check";
import { shell } from "../../ui/format";
import { Action } from "../../ui/forms";
import { Facts } from "../../ui/lists";
import { StoryLink } from "../../ui/Story";
import { Timeline } from "../../ui/Timeline";
import { CommandLine, Copyable, Empty, Folded, Heading, Id, Json, Link, Time } from "../../ui/values";
import { checkFiles, type Progress } from "../../verify/evidence";
import { trustedWith } from "../../verify/pins";

interface Loaded {
  life: Schema["Explanation"];
  /** The event as the node wrote it, and as values; neither if it was refused. */
  text?: string;
  stored?: LineEvent;
}

export async function loadEvent({ id, tenant_id, store_id }: Parameters, options: Options): Promise<Loaded> {
  const life = await get("ves/events/{event_id}/explain", { event_id: id, tenant_id, store_id }, options);
  if (life.state === "refused") return { life };
  const text = await (await getBytes("ves/events/{event_id}", { event_id: life.event_id, ...streamOf(life) }, options)).text();
  return { life, text, stored: parseExact(text) as LineEvent };
}

export const event = page({
  title: "Event",
  load: (visit) => loadEvent(visit.parameters, visit),
  View({ data }) {
    const { life, stored } = data;
    const { event_id } = life;
    const stream = streamOf(life);
    return (
      <>
        <Heading text={stored ? `Event ${stored.sequence_number}` : "Rejected event"} />
        {stored ? (
          <div class="actions">
            <StoryLink id={event_id} tenant={stored.tenant_id} />
            <Link to="events" with={{ ...stream, before: stored.sequence_number + 5 }}>
              Surrounding events
            </Link>
            <Link to="events" with={{ ...stream, entity_type: stored.entity_type, entity_id: stored.entity_id }}>
              Entity history
            </Link>
            <Link to="deliveries" with={{ event_id }}>
              Deliveries
            </Link>
            <Link to="triggers" with={{ event_id }}>
              Test against a trigger
            </Link>
          </div>
        ) : (
          <Link to="letters" with={{ ...stream, reason: life.chapters[0]?.details.reason as string | undefined }}>
            View dead letter
          </Link>
        )}
        <div class="columns">
          <div>
            <EventContent {...data} />
          </div>
          <div>
            <h2>Timeline</h2>
            <Timeline chapters={life.chapters} />
          </div>
        </div>
        <CommandLine
          command={shell`bowline explain ${event_id} --tenant ${stream.tenant_id} --store ${stream.store_id}`}
          url={address("ves/events/{event_id}/explain", { event_id, ...stream })}
        />
      </>
    );
  },
});

export function EventContent({ life, text, stored }: Loaded) {
  if (text === undefined || stored === undefined) return null;
  const { payload, payload_encrypted: encrypted, receipt, ...envelope } = stored;
  const isCommitted = life.chapters.some(({ name, status }) => name === "committed" && status === "done");
  const ofProof = { ...streamOf(stored), sequence_number: stored.sequence_number };
  return (
    <>
      <Facts
        of={{
          Type: stored.event_type,
          Entity: `${stored.entity_type} ${stored.entity_id}`,
          Sequenced: <Time at={stored.sequenced_at} />,
          "Created (agent's clock)": <Time at={stored.created_at} />,
          Event: <Id of={stored.event_id} />,
          Agent: (
            <>
              <Id of={stored.source_agent_id} /> key {stored.agent_key_id}
            </>
          ),
          Tenant: <Id of={stored.tenant_id} />,
          Store: <Id of={stored.store_id} />,
        }}
      />
      <h2>Payload</h2>
      {encrypted && <p>The payload is encrypted; only its recipients can read it.</p>}
      {stored.payload_removed ? (
        <Empty>{missingPayload(stored, life)}</Empty>
      ) : (
        <Json value={encrypted ?? payload} name="payload" />
      )}
      <Folded summary="Envelope">
        <Json value={envelope} name="envelope" />
      </Folded>
      <Folded summary="Receipt">
        <Json value={receipt} name="receipt" />
      </Folded>
      <h2>Verify in this browser</h2>
      <CheckHere text="Verify" run={(show) => check(text, isCommitted, show)}>
        <Action text="Download event" run={() => save(new Blob([text]), "event.json")} />
        {isCommitted && (
          <Action
            text="Download proof"
            run={async () => save(await getBytes("ves/proofs/{sequence_number}", ofProof), "proof.json")}
          />
        )}
      </CheckHere>
      <Folded summary="Verify offline">
        <Copyable text="bowline verify receipt receipt.json --event event.json --sequencer-key HEX" />
      </Folded>
    </>
  );
}

function missingPayload(stored: LineEvent, { chapters }: Loaded["life"]): string {
  if (stored.tenant_id === PUBLIC_TENANT) return "The payload was pruned. Its content is still on the source chain.";
  const erasure = chapters.find(({ name, status }) => name === "erased" && status === "done");
  if (!erasure) return "The payload is missing, and no valid erasure accounts for it.";
  return `The payload was erased, and only its hash remains. Reason: ${erasure.details.reason}`;
}

async function check(text: string, isCommitted: boolean, show: Progress) {
  const stored = JSON.parse(text) as Schema["SequencedEvent"];
  const stream = streamOf(stored);
  const ofKey = { agent_id: stored.source_agent_id, key_id: stored.agent_key_id, tenant_id: stream.tenant_id };
  const [trusted, key, proof] = await Promise.all([
    trustedWith({}),
    unless([403, 404], get("agents/{agent_id}/keys/{key_id}", ofKey)),
    isCommitted ? get("ves/proofs/{sequence_number}", { ...stream, sequence_number: stored.sequence_number }) : undefined,
  ]);
  const commitment = proof && (await get("ves/commitments/{batch_id}", { batch_id: proof.batch_id }));
  const chain = commitment && (await chainToCheckpoint(commitment, trusted));
  const documents = [text, ...(proof ? [proof, ...(chain ?? [commitment])] : []).map((one) => JSON.stringify(one))];
  const agent_keys = key ? [{ agent_id: ofKey.agent_id, key_id: ofKey.key_id, public_key: key.public_key }] : [];
  return checkFiles(
    documents.map((one) => new File([one], "")),
    { ...trusted, agent_keys },
    show,
  );
}

/** The commitments between this one and the person's checkpoint, unless they are more than one page. */
async function chainToCheckpoint(commitment: Schema["Commitment"], { checkpoints }: Policy) {
  const known = checkpoints?.find((one) => one.tenant_id === commitment.tenant_id && one.store_id === commitment.store_id);
  if (known === undefined) return undefined;
  const [from, to] = [
    Math.min(known.sequence_end + 1, commitment.sequence_start),
    Math.max(known.sequence_end, commitment.sequence_end),
  ];
  const { commitments } = await get("ves/commitments", { ...streamOf(commitment), from, limit: READ_MAX });
  const chain = commitments.filter((one) => one.sequence_start <= to);
  return chain.some((one) => one.batch_id === commitment.batch_id) ? chain : undefined;
}
