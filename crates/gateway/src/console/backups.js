// Backups of the store: when the newest was made, a further one, and whether one is sound. The node does both beside its other work.

import { address, ask } from "./api.js";
import { action, confirmed, copyable, el, elsewhere, facts, fill, id, problem, state, table, time } from "./dom.js";
import { count } from "./home.js";
import { every } from "./live.js";

const EVERY_SECS = 2;
const COLUMNS = ["Backup", "Made", "Events", "Streams", "Size", "Keys", ""];

/** The part of a page about backups; it follows the work on one. */
export function backups(signal) {
  const area = el("div");
  let [isBusy, isFollowed] = [false, false];
  const load = async (visible) => {
    const { place, data, work } = await ask("backups", { signal: visible });
    isBusy = work?.state === "running";
    const begin = (path) => async () => {
      await ask(path, { method: "POST" });
      await load(signal);
      return undefined;
    };
    const rows = data.map((one) => [
      id(one.id, 22), time(one.created_at), count(one.events), count(one.streams), `${count(Math.ceil(one.bytes / 1_024))} KiB`, one.has_keys ? "with" : "without",
      !isBusy && action("Verify", begin(`backups/${encodeURIComponent(one.id)}/verify`)),
    ]);
    const create = async () => {
      const cost = `It takes room at ${place}, and for a while for a copy of the store. Nodes go on writing.`;
      return (await confirmed("Make a backup now?", cost, "Make the backup")) ? begin("backups")() : undefined;
    };
    fill(area,
      facts([["Where", place], ["The newest", data.length > 0 ? time(data[0].created_at) : "there is none"]]),
      work && told(work),
      !isBusy && action("Make one now…", create),
      table("Backups, the newest first", COLUMNS, rows, "No backup is there."));
  };
  const follow = async () => {
    await load(signal);
    if (isFollowed) return undefined;
    isFollowed = true;
    // The list is read from the place itself, so it is asked for again only while something is done there.
    every(EVERY_SECS, signal, async (visible) => {
      if (isBusy) await load(visible).catch((error) => !visible.aborted && fill(area, problem(error)));
    }, true);
    return undefined;
  };
  return [
    el("p", {}, "A timer of the system should make them: bowline backup create. The command alone brings one back, since the node must be stopped for it."),
    action("Show the backups", follow), area, copyable("bowline doctor --check backups --backups PLACE"), elsewhere("bowline backup list", address("backups")),
  ];
}

/** How far the present work is, or what became of the last. */
function told({ kind, backup_id, state: now, outcome, done_bytes, all_bytes, begun_at, ended_at }) {
  const what = kind === "create" ? "Making a backup" : `Verifying ${backup_id}`;
  const far = all_bytes ? `${Math.floor((100 * done_bytes) / all_bytes)} %` : `${count(Math.ceil(done_bytes / 1_024))} KiB`;
  return el("p", { role: "status" }, what, " ", state(now), " ", now === "running" ? far : outcome, " ", time(ended_at ?? begun_at));
}
