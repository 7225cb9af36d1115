// One MLflow run: its curves, parameters, tags, artifacts, logged models and nested runs.

import type { ExperimentRun } from "../../api";
import { CurveGrid, useCurves } from "../../charts/MetricCharts";
import { Age, Card, DataTable, Elapsed, EmptyState, Facts, Loaded, Page, sortRows, StateBadge, Tabs, type Column } from "../../components";
import { href, links, runOf, useParam } from "../../router";
import { withComparison } from "../runs/fields";
import { MlflowFiles } from "./MlflowFiles";

const NESTED_COLUMNS: Column<ExperimentRun>[] = [
  { key: "state", title: "State", sort: (run) => run.state, render: ({ state }) => <StateBadge state={state} /> },
  { key: "name", title: "Run", wide: true, sort: (run) => run.label, render: ({ target, label }) => <a href={links.mlflow(target)}>{label || target}</a> },
  { key: "created", title: "Started", numeric: true, sort: (run) => run.created_ms, render: (run) => <Age ms={run.created_ms} /> },
];

function ValueCard({ title, values }: { title: string; values: Record<string, string> }) {
  const entries = sortRows(Object.entries(values), ([name]) => name);
  return (
    <Card title={title}>
      {entries.length > 0 ? <Facts items={entries.map(([name, value]) => [name, <code key={name}>{value}</code>])} /> : <p class="muted">None</p>}
    </Card>
  );
}

function NestedRuns({ runs }: { runs: ExperimentRun[] }) {
  const compare = runs.length > 0 && <a class="button" href={links.compare(runs.map(({ target }) => target))}>Compare all</a>;
  return (
    <Card title="Nested runs" actions={compare} flush>
      <DataTable label="Nested runs" columns={NESTED_COLUMNS} rows={runs} rowKey={(run) => run.target} empty={<EmptyState title="No nested runs" />} />
    </Card>
  );
}

function Origin({ run: { mlflow, created_ms, ended_ms } }: { run: ExperimentRun }) {
  if (!mlflow) return null;
  return (
    <>
      Experiment <a href={href("mlflow", "", { filter: withComparison("", "experiment", mlflow.experiment) })}>{mlflow.experiment}</a>
      {" · "}logged by {mlflow.task ? <a href={links.run(runOf(mlflow.task))}>{mlflow.task}</a> : mlflow.user}
      {" · "}<Age ms={created_ms} />
      {" · "}<Elapsed startedMs={created_ms} endedMs={ended_ms} />
      {mlflow.parent_id && <>{" · "}<a href={links.mlflow(mlflow.parent_id)}>parent run</a></>}
    </>
  );
}

export function MlflowRun({ id }: { id: string }) {
  const [tab] = useParam("tab", "metrics");
  const query = useCurves([id]);
  const { summary: run, mlflow_runs: nested = [] } = query.data?.items[0] ?? {};
  const tabs = [
    { id: "metrics", label: "Metrics" },
    { id: "params", label: "Parameters and tags" },
    { id: "artifacts", label: "Artifacts" },
    ...(nested.length > 0 ? [{ id: "nested", label: "Nested runs", count: nested.length }] : []),
  ];
  return (
    <Page
      title={run?.label || id}
      crumbs={[{ label: "MLflow runs", href: links.mlflow() }]}
      badge={run && <StateBadge state={run.state} />}
      subtitle={run && <Origin run={run} />}
      cli={["compare", id]}
    >
      <Loaded query={query}>
        {(curves) => (
          <>
            <Tabs tabs={tabs} current={tab} />
            {tab === "params" ? (
              <div class="columns">
                <ValueCard title="Parameters" values={run?.params ?? {}} />
                <ValueCard title="Tags" values={run?.mlflow?.tags ?? {}} />
              </div>
            ) : tab === "artifacts" ? <MlflowFiles id={id} />
              : tab === "nested" ? <NestedRuns runs={nested} />
              : <CurveGrid curves={curves} />}
          </>
        )}
      </Loaded>
    </Page>
  );
}
