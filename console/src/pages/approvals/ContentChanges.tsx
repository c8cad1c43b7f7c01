// Tells a reviewer that a request's data or documents changed while its page was open, and lists the differences.

import type { ApprovalSchema } from "../../api/types";
import { count } from "../../ui/format";
import { Table } from "../../ui/lists";
import { fieldTexts } from "./Card";

type Approval = ApprovalSchema["Approval"];

export function hasChanged(reviewed: Approval, current: Approval): boolean {
  const content = ({ dataHash, documents }: Approval) => JSON.stringify([dataHash, documents]);
  return current.version > reviewed.version && content(current) !== content(reviewed);
}

function itemsOf({ card, documents }: Approval) {
  const items = new Map([...fieldTexts(card)].map(([label, value]) => [`field ${label}`, { label, value }]));
  for (const [name, { bytes, sha256 }] of Object.entries(documents))
    items.set(`document ${name}`, { label: `Document ${name}`, value: `${count(bytes)} bytes, SHA-256 ${sha256.slice(0, 34)}…` });
  return items;
}

export function ContentChanges({
  reviewed,
  current,
  onReviewed,
}: {
  reviewed: Approval;
  current: Approval;
  onReviewed: () => void;
}) {
  const [before, after] = [itemsOf(reviewed), itemsOf(current)];
  const rows = [...new Map([...before, ...after])].filter(([key]) => before.get(key)?.value !== after.get(key)?.value);
  return (
    <div class="problem" role="alert">
      <strong>This request changed after you opened it</strong>
      <Table
        caption="Changes"
        rows={rows}
        empty="See the data as JSON under Details."
        columns={{
          Item: ([, { label }]) => label,
          Before: ([key]) => <span class="card-text">{before.get(key)?.value}</span>,
          Now: ([key]) => <span class="card-text">{after.get(key)?.value}</span>,
        }}
      />
      <p>
        <button type="button" onClick={onReviewed}>
          I have reviewed the changes
        </button>
      </p>
    </div>
  );
}
