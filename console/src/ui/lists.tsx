// Tables, facts and links between the pages of a list.

import type { ComponentChildren } from "preact";
import type { Parameters } from "../frame/place";
import { Empty, Link } from "./values";

interface TableProps<Row> {
  caption: string;
  rows: readonly Row[];
  /** The cell of each column, by its heading. */
  columns: Record<string, (row: Row, index: number) => ComponentChildren>;
  /** Tells rows apart where the list changes, so that a button stays with its row. */
  keyOf?: (row: Row) => string | number;
  empty?: string;
}

/** Whether a click was meant for its row: it hit no control, and ended no selection. */
export function isOnRow({ target }: MouseEvent): boolean {
  return (
    (target as Element).closest("a, button, details, input, label, pre, .id") === null && getSelection()?.isCollapsed !== false
  );
}

/** A row whose first cell is a link leads there as a whole. The keyboard has the link itself. */
function followRow(event: MouseEvent): void {
  if (isOnRow(event)) (event.currentTarget as Element).querySelector<HTMLElement>("td:first-child a")?.click();
}

export function Table<Row>({ caption, rows, columns, keyOf, empty = "Nothing here." }: TableProps<Row>) {
  if (rows.length === 0) return <Empty>{empty}</Empty>;
  const cells = Object.entries(columns);
  return (
    <table role="table" class="cards">
      <caption class="unseen">{caption}</caption>
      <thead role="rowgroup">
        <tr role="row">
          {cells.map(([name]) => (
            <th key={name} scope="col" role="columnheader">
              {name}
            </th>
          ))}
        </tr>
      </thead>
      <tbody role="rowgroup">
        {rows.map((row, index) => (
          <tr key={keyOf?.(row) ?? index} role="row" onClick={followRow}>
            {cells.map(([name, cell]) => (
              <td key={name} role="cell" data-column={name}>
                <div>{cell(row, index) ?? "–"}</div>
              </td>
            ))}
          </tr>
        ))}
      </tbody>
    </table>
  );
}

/** Names with their values; a name without a value is left out. */
export function Facts({ of: facts }: { of: Record<string, ComponentChildren> }) {
  const present = Object.entries(facts).filter(([, value]) => value != null && value !== false && value !== "");
  return (
    <dl>
      {present.map(([name, value]) => (
        <div key={name}>
          <dt>{name}</dt>
          <dd>{value}</dd>
        </div>
      ))}
    </dl>
  );
}

/** Links to the first page and the next one of a list with a cursor. */
export function Pages({ to, parameters, next }: { to: string; parameters: Parameters; next?: string | number | null }) {
  if (parameters.cursor === undefined && next == null) return null;
  return (
    <nav class="pages" aria-label="Pages">
      {parameters.cursor !== undefined && (
        <Link to={to} with={{ ...parameters, cursor: undefined }}>
          First page
        </Link>
      )}
      {next != null && (
        <Link to={to} with={{ ...parameters, cursor: next }}>
          Next page
        </Link>
      )}
    </nav>
  );
}

/** Several things with commas between them. */
export function Commas<T>({ of: items, each }: { of: readonly T[]; each: (item: T) => ComponentChildren }) {
  return <>{items.map((item, index) => [index > 0 && ", ", each(item)])}</>;
}
