// Backups of the store: when the newest was made, a further one, and whether one is sound. The node does both beside its other work.

import { address, get, post } from "../../api/client";
import type { Schema } from "../../api/types";
import { page } from "../../frame/page";
import { bytes, count } from "../../ui/format";
import { Action, confirmed } from "../../ui/forms";
import { Loaded } from "../../ui/Loaded";
import { Facts, Table } from "../../ui/lists";
import { CommandLine, Heading, Id, State, Time } from "../../ui/values";

const isBusy = ({ work }: Schema["BackupList"]) => work?.state === "running";

export const backups = page({
  title: "Backups",
  load: async () => null,
  View: () => (
    <>
      <Heading text="Backups" />
      <p>
        A timer of the system should make them with <code>bowline backup create</code>. Only the command line restores one, since
        the node must be stopped for it.
      </p>
      {/* The node reads the list from the place itself, so it is asked again only while work is under way. */}
      <Loaded load={(options) => get("backups", {}, options)} isUnderWay={isBusy}>
        {(list, again) => <List list={list} again={again} />}
      </Loaded>
      <CommandLine command="bowline backup list; bowline doctor --check backups --backups PLACE" url={address("backups")} />
    </>
  ),
});

function List({ list, again }: { list: Schema["BackupList"]; again: () => Promise<void> }) {
  const { place, data, work } = list;
  const create = async () => {
    const cost = `It takes room at ${place}, and for a while for a copy of the store. Nodes go on writing.`;
    if (await confirmed("Make a backup now?", cost, "Make the backup")) await post("backups", {}).then(again);
  };
  return (
    <>
      <Facts of={{ Where: place, "The newest": data[0] ? <Time at={data[0].created_at} /> : "there is none" }} />
      <p role="status">{work && <Progress {...work} />}</p>
      {!isBusy(list) && <Action text="Make one now…" run={create} />}
      <Table
        caption="Backups, the newest first"
        rows={data}
        keyOf={(one) => one.id}
        empty="No backup is there."
        columns={{
          Backup: (one) => <Id of={one.id} length={22} />,
          Made: (one) => <Time at={one.created_at} />,
          Events: (one) => count(one.events),
          Streams: (one) => count(one.streams),
          Size: (one) => bytes(one.bytes),
          Keys: (one) => (one.has_keys ? "with" : "without"),
          Actions: ({ id }) =>
            !isBusy(list) && (
              <Action text="Verify" run={() => post("backups/{backup_id}/verify", { backup_id: id }).then(again)} />
            ),
        }}
      />
    </>
  );
}

/** How far the present work is, or what became of the last. */
function Progress({ kind, backup_id, state, outcome, done_bytes, all_bytes, begun_at, ended_at }: Schema["BackupWork"]) {
  const far = all_bytes ? `${Math.floor((100 * done_bytes) / all_bytes)} %` : bytes(done_bytes);
  return (
    <>
      {kind === "create" ? "Making a backup" : `Verifying ${backup_id}`} <State is={state} />{" "}
      {state === "running" ? far : outcome} <Time at={ended_at ?? begun_at} />
    </>
  );
}
