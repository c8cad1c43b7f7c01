// Streams with their heads.

import { address } from "../../api/client";
import { allStreams, streamName, streamOf } from "../../api/streams";
import type { Schema } from "../../api/types";
import { page } from "../../frame/page";
import { count, some } from "../../ui/format";
import { Field, Filters } from "../../ui/forms";
import { Pages, Table } from "../../ui/lists";
import { CommandLine, Heading, Id, Link, Time } from "../../ui/values";

const PAGE = 50;
/** With more streams than this, their list is loaded once and does not follow their heads. */
const LIVE_STREAMS_MAX = 1_000;

const keyOf = (one: Schema["StreamHead"]) => one.tenant_id + one.store_id;

export const streams = page({
  title: "Streams",
  everySecs: 3,
  async load(visit, former) {
    const before = (former ?? []) as Schema["StreamHead"][];
    if (before.length > LIVE_STREAMS_MAX) return before;
    // The streams that were written last come first. While the page is open they keep their places, and new ones come behind them.
    const places = new Map(before.map((one, index) => [keyOf(one), index]));
    const placeOf = (one: Schema["StreamHead"]) => places.get(keyOf(one)) ?? places.size;
    return (await allStreams(visit)).sort((left, right) => placeOf(left) - placeOf(right));
  },
  View({ data, parameters }) {
    const wanted = (parameters.find ?? "").toLowerCase();
    const found = data.filter((one) =>
      [streamName(one), one.tenant_id, one.store_id].some((text) => text.toLowerCase().includes(wanted)),
    );
    const start = Number(parameters.cursor ?? 0);
    return (
      <>
        <Heading text="Streams" />
        <Filters to="streams">
          <Field label="Name, tenant or store" name="find" value={parameters.find} />
        </Filters>
        <Table
          caption="Streams"
          rows={found.slice(start, start + PAGE)}
          keyOf={keyOf}
          empty="No streams found for this key."
          columns={{
            Stream: (one) => (
              <Link to="events" with={streamOf(one)}>
                {streamName(one)}
              </Link>
            ),
            Size: (one) => some(one.head_sequence, "event", "events"),
            Tenant: (one) => <Id of={one.tenant_id} />,
            Store: (one) => <Id of={one.store_id} />,
            "Uncommitted events": (one) => count(one.head_sequence - one.committed_sequence),
            "Last event": (one) => <Time at={one.updated_at} />,
            Proofs: (one) => (
              <Link to="commitments" with={streamOf(one)}>
                Commitments
              </Link>
            ),
          }}
        />
        <Pages to="streams" parameters={parameters} next={found.length > start + PAGE ? start + PAGE : undefined} />
        <CommandLine command="bowline head" url={address("ves/streams")} />
      </>
    );
  },
});
