// A screen that searches pipeline runs or MLflow runs, and shows their parameters and metrics.

import "./runs.css";

import type { ComponentChildren } from "preact";
import { useLayoutEffect, useState } from "preact/hooks";
import { useRpc, type ExperimentRun } from "../../api";
import { Card, DataTable, EmptyState, Icon, Loaded, Message, Notice, Page, SearchInput, Segmented, type Column } from "../../components";
import { columnFormat, entryOf, formatCount, plural } from "../../format";
import { hrefWith, setParams, useParam, useRoute } from "../../router";
import { joinList, splitList } from "../../routes";
import { ColumnPicker } from "./ColumnPicker";
import { defaultFields, parseField, withComparison } from "./fields";
import { PipelinePicker } from "./PipelinePicker";
import { CompareButton, useSelection } from "./Selection";

/** The value of `cols` for a table without parameters and metrics. */
const NO_FIELDS = "none";

/** A value that, when clicked, restricts the table to the runs that have it. */
export function FilterLink({ field, value, children }: { field: string; value: string; children?: ComponentChildren }) {
  const [filter] = useParam("filter");
  return <a class="filter-link" href={hrefWith({ filter: withComparison(filter, field, value) })} title={`Show only runs with ${field} = ${value}`}>{children ?? value}</a>;
}

function fieldColumns(field: string, runs: ExperimentRun[]): Column<ExperimentRun>[] {
  const { kind, name } = parseField(field) ?? {};
  if (name === undefined) return [];
  const title = (
    <span class="field-title" title={field}>
      <small>{kind === "params" ? "parameter" : "metric"}</small>
      <span class="truncate">{name}</span>
    </span>
  );
  const format = columnFormat(runs.map((run) => entryOf(run.metrics, name)));
  const render = (run: ExperimentRun) => {
    const [param, metric] = [entryOf(run.params, name), entryOf(run.metrics, name)];
    if (kind === "params") return param !== undefined && <span data-field={name}><FilterLink field={field} value={param} /></span>;
    return metric !== undefined && <span data-field={name} title={String(metric)}>{format(metric)}</span>;
  };
  return [{ key: field, title, render, numeric: kind === "metrics", class: "field-cell", sort: "server" }];
}

/** A filter is applied on Enter, because most of its prefixes are invalid. */
function FilterInput({ example }: { example: string }) {
  const [filter, setFilter] = useParam("filter");
  const [draft, setDraft] = useState(filter);
  useLayoutEffect(() => setDraft(filter), [filter]);
  const apply = (event: Event) => {
    event.preventDefault();
    setFilter(draft.trim());
  };
  const edit = (text: string) => {
    setDraft(text);
    if (text === "") setFilter("");
  };
  return (
    <form class="filter-form" onSubmit={apply}>
      <label class="search">
        <Icon name="filter" />
        <input type="search" class="mono" name="filter" aria-label="Filter" placeholder={example} autocomplete="off" spellcheck={false} value={draft} onInput={(event) => edit(event.currentTarget.value)} />
      </label>
      {draft.trim() !== filter && <button type="submit">Apply</button>}
    </form>
  );
}

interface RunSearchProps {
  title: string;
  mlflow: boolean;
  /** Returns the columns that precede the parameters and metrics of these runs. */
  leading: (runs: ExperimentRun[]) => Column<ExperimentRun>[];
  /** Shown if the project has no such runs. */
  empty: ComponentChildren;
}

export function RunSearch({ title, mlflow, leading, empty }: RunSearchProps) {
  const { params } = useRoute();
  const [text = "", typedFilter = "", order = "", show = "", chosen = ""] = ["q", "filter", "sort", "show", "cols"].map((name) => params.get(name) ?? "");
  const pipeline = mlflow ? null : params.get("pipeline");
  const filter = pipeline ? withComparison(typedFilter, "pipeline", pipeline) : typedFilter;
  const search = { text, filter, order_by: order ? [order] : [], active_only: show === "active", mlflow };
  // A page token is valid only for the search that returned it.
  const searchKey = [text, filter, order, show].join("|");
  const pageToken = params.get("of") === searchKey ? (params.get("page") ?? "") : "";
  const query = useRpc("Experiments/SearchRuns", { ...search, page_token: pageToken }, { keepPrevious: true });
  const response = query.data;
  const selection = useSelection(response?.items ?? [], (run) => run.target);
  const fields = chosen ? splitList(chosen).filter(parseField) : response ? defaultFields(response) : [];
  const sortedField = order.replace(/^-/, "");
  const shownFields = parseField(sortedField) && !fields.includes(sortedField) ? [...fields, sortedField] : fields;
  const runs = response?.items ?? [];
  const columns = [selection.column, ...leading(runs), ...shownFields.flatMap((field) => fieldColumns(field, runs))];

  const metric = fields.find((field) => field.startsWith("metrics."));
  const example = `Filter, such as: ${metric ? `${metric} < 0.5 and ` : ""}${mlflow ? "age < 7d" : "branch = main"}`;
  const clear = () => setParams({ q: undefined, filter: undefined, pipeline: undefined, show: undefined });
  const noMatch = <EmptyState title="No runs match"><button type="button" onClick={clear}>Show all runs</button></EmptyState>;
  const flag = (name: string, value: string) => (value.startsWith("-") ? [`${name}=${value}`] : value ? [name, value] : []);
  const cli = ["ps", search.active_only ? "--active" : "-a", ...(mlflow ? ["--mlflow"] : []), ...flag("--search", text), ...flag("--where", filter), ...flag("--sort", order)];
  return (
    <Page title={title} cli={cli}>
      <div class="row run-toolbar">
        <SearchInput label="Search runs" value={text} onChange={(q) => setParams({ q })} />
        {!mlflow && <PipelinePicker runs={runs} />}
        <FilterInput example={example} />
        <Segmented label="Runs to show" options={[["", "All"], ["active", "Active"]]} value={show} onChange={(value) => setParams({ show: value })} />
        <ColumnPicker response={response} fields={fields} onChange={(next) => setParams({ cols: next && (joinList(next) || NO_FIELDS) })} />
        <CompareButton />
      </div>
      <Loaded query={query}>
        {({ items, total, next_page_token, notes }) => (
          <>
            {notes.map((note) => <Notice key={note}><Message text={note} /></Notice>)}
            <Card flush class="run-table">
              <DataTable label={title} columns={columns} rows={items} rowKey={(run) => run.target} rowClass={selection.rowClass} empty={text || filter || show ? noMatch : empty} />
              {total > 0 && (
                <div class="table-foot">
                  <span class="grow">{items.length < total && `${formatCount(items.length)} of `}{plural(total, "run")}</span>
                  {pageToken && <a class="button" href={hrefWith({ page: undefined, of: undefined })}>First page</a>}
                  {next_page_token && <a class="button" href={hrefWith({ page: next_page_token, of: searchKey })} onClick={() => scrollTo(0, 0)}>Next page</a>}
                </div>
              )}
            </Card>
          </>
        )}
      </Loaded>
    </Page>
  );
}
