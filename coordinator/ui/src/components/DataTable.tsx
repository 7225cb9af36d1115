import type { ComponentChildren } from "preact";
import { setParams, useParam } from "../router";
import { Icon } from "./Icon";
import { sortRows, type SortValue } from "./sorting";

export interface Column<T> {
  key: string;
  title: ComponentChildren;
  render: (row: T) => ComponentChildren;
  /** Aligns the column to the right. */
  numeric?: boolean;
  /** Gives the column the remaining width, and wraps its text. Other columns do not wrap. */
  wide?: boolean;
  class?: string;
  /** Makes the column sortable: by this value, or with `server`, by the caller's request. */
  sort?: ((row: T) => SortValue) | "server";
}

interface DataTableProps<T> {
  /** Names the table for screen readers. */
  label: string;
  columns: Column<T>[];
  rows: readonly T[];
  rowKey: (row: T) => string | number;
  /** The class `selected` highlights a row. */
  rowClass?: (row: T) => string | undefined;
  onRowHover?: (row: T | undefined) => void;
  /** Shown in place of a table without rows. */
  empty?: ComponentChildren;
  /** The URL parameter that holds the sorted column's key, after `-` if descending. */
  sortParam?: string;
}

/** A table. `j` and `k` move through the first links of its rows. */
export function DataTable<T>({ label, columns, rows, rowKey, rowClass, onRowHover, empty, sortParam = "sort" }: DataTableProps<T>) {
  const [order] = useParam(sortParam);
  if (rows.length === 0 && empty) return <>{empty}</>;
  const isDescending = order.startsWith("-");
  const sorted = columns.find(({ key, sort }) => sort && key === order.slice(Number(isDescending)));
  const shown = typeof sorted?.sort === "function" ? sortRows(rows, sorted.sort, isDescending) : rows;
  const classOf = (column: Column<T>) => [column.numeric && "numeric", column.wide && "wide", column.class].filter(Boolean).join(" ") || undefined;
  // Another order starts on its first page.
  const cycle = (column: Column<T>) => setParams({ [sortParam]: column !== sorted ? column.key : isDescending ? undefined : `-${column.key}`, page: undefined });
  return (
    <div class="table-scroll">
      <table class="table" aria-label={label}>
        <thead>
          <tr>
            {columns.map((column) => (
              <th key={column.key} scope="col" class={classOf(column)} aria-sort={column !== sorted ? undefined : isDescending ? "descending" : "ascending"}>
                {column.sort ? (
                  <button type="button" onClick={() => cycle(column)}>
                    {column.title}
                    {column === sorted && <Icon name={isDescending ? "down" : "up"} size={12} />}
                  </button>
                ) : column.title}
              </th>
            ))}
          </tr>
        </thead>
        <tbody onMouseLeave={onRowHover && (() => onRowHover(undefined))}>
          {shown.map((row) => (
            <tr key={rowKey(row)} class={rowClass?.(row)} onMouseEnter={onRowHover && (() => onRowHover(row))}>
              {columns.map((column) => <td key={column.key} class={classOf(column)}>{column.render(row)}</td>)}
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}
