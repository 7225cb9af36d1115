// Selecting rows of a table in order to compare them.

import { Icon, type Column } from "../../components";
import { links, useListParam } from "../../router";
import { toggleAll } from "./fields";

/** The coordinator compares at most this many targets. */
const COMPARED_MAX = 100;

/** Returns a column of checkboxes, and the class that marks selected rows. The selection is kept in the URL. */
export function useSelection<T>(rows: readonly T[], targetOf: (row: T) => string) {
  const [selected, setSelected, toggle] = useListParam("select");
  const targets = rows.map(targetOf);
  const hasAll = targets.length > 0 && targets.every((target) => selected.includes(target));
  const column: Column<T> = {
    key: "select",
    class: "select-cell",
    title: <input type="checkbox" aria-label="Select all" checked={hasAll} onChange={() => setSelected(toggleAll(selected, targets))} />,
    render: (row) => <input type="checkbox" aria-label={`Select ${targetOf(row)}`} checked={selected.includes(targetOf(row))} onChange={() => toggle(targetOf(row))} />,
  };
  return { column, rowClass: (row: T) => (selected.includes(targetOf(row)) ? "selected" : undefined) };
}

export function CompareButton() {
  const [selected, setSelected] = useListParam("select");
  if (selected.length === 0) return <button type="button" disabled title="Select the rows to compare"><Icon name="chart" />Compare</button>;
  return (
    <>
      <button type="button" class="quiet" onClick={() => setSelected([])}>Clear selection</button>
      <a class="button primary compare-selected" href={links.compare(selected.slice(0, COMPARED_MAX))}>
        <Icon name="chart" />Compare {selected.length > COMPARED_MAX && `the first ${COMPARED_MAX} of `}{selected.length}
      </a>
    </>
  );
}
