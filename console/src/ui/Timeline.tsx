// The life of an event or a transaction across the subsystems, as the node explains it.

import { writeExact } from "../api/json";
import type { Schema } from "../api/types";
import { Table } from "./lists";
import { Folded, State, Time } from "./values";

export function Timeline({ chapters }: { chapters: Schema["EventChapter"][] }) {
  return (
    <ol class="steps">
      {chapters.map(({ name, status, at, told, details }) => (
        <li class={status}>
          <strong>{name}</strong> <State is={status} /> {at && <Time at={at} />}
          <p>{told}</p>
          {Object.keys(details).length > 0 && (
            <Folded summary="Figures">
              <Table
                caption={name}
                rows={Object.entries(details)}
                columns={{ Name: ([key]) => key, Value: ([, value]) => (typeof value === "string" ? value : writeExact(value)) }}
              />
            </Folded>
          )}
        </li>
      ))}
    </ol>
  );
}
