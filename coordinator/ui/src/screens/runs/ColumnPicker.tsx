import { useState } from "preact/hooks";
import type { SearchRunsResponse } from "../../api";
import { Dialog, Icon } from "../../components";
import { formatCount } from "../../format";
import { fieldName } from "./fields";

const LISTED_MAX = 200;

interface ColumnPickerProps {
  response: SearchRunsResponse | undefined;
  fields: string[];
  /** Receives `undefined` for the default columns. */
  onChange: (fields: string[] | undefined) => void;
}

/** A button that lets the user choose the parameters and metrics of the table. */
export function ColumnPicker({ response, fields, onChange }: ColumnPickerProps) {
  const [isOpen, setOpen] = useState(false);
  const [search, setSearch] = useState("");
  const toggle = (field: string) => onChange(fields.includes(field) ? fields.filter((other) => other !== field) : [...fields, field]);
  const list = (title: string, kind: "params" | "metrics", all: string[] = []) => {
    const names = all.filter((name) => name.toLowerCase().includes(search.toLowerCase()));
    return (
      <div role="group" aria-label={title}>
        <h3>{title}</h3>
        {names.slice(0, LISTED_MAX).map((name) => (
          <label key={name} title={name}>
            <input type="checkbox" checked={fields.includes(fieldName(kind, name))} onChange={() => toggle(fieldName(kind, name))} />
            <span class="truncate">{name}</span>
          </label>
        ))}
        {names.length === 0 && <p class="muted">None</p>}
        {names.length > LISTED_MAX && <p class="muted">and {formatCount(names.length - LISTED_MAX)} more</p>}
      </div>
    );
  };
  return (
    <>
      <button type="button" onClick={() => setOpen(true)}><Icon name="columns" />Columns</button>
      {isOpen && (
        <Dialog title="Columns" onClose={() => setOpen(false)}>
          <div class="stack">
            <input aria-label="Search columns" placeholder="Search columns" value={search} onInput={(event) => setSearch(event.currentTarget.value)} />
            <div class="column-lists">
              {list("Parameters", "params", response?.param_names)}
              {list("Metrics", "metrics", response?.metric_names)}
            </div>
            <div class="row dialog-buttons">
              <button type="button" onClick={() => onChange(undefined)}>Reset</button>
              <button type="button" class="primary" onClick={() => setOpen(false)}>Done</button>
            </div>
          </div>
        </Dialog>
      )}
    </>
  );
}
