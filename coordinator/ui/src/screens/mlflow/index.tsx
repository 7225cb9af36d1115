// The runs that were logged through MLflow, by stages or from users' own machines.

import type { ExperimentRun } from "../../api";
import { Age, Elapsed, EmptyState, StateBadge, type Column } from "../../components";
import { links, runOf } from "../../router";
import { currentProject } from "../../session";
import { FilterLink, RunSearch } from "../runs/RunSearch";
import { MlflowRun } from "./MlflowRun";

function NameCell({ run: { target, label, mlflow } }: { run: ExperimentRun }) {
  return (
    <div class="truncate">
      <a class="run-name" href={links.mlflow(target)} title={label}>{label || target}</a>
      {mlflow?.parent_id && <a class="muted small" href={links.mlflow(mlflow.parent_id)}>nested</a>}
    </div>
  );
}

const LEADING: Column<ExperimentRun>[] = [
  { key: "state", title: "State", sort: "server", render: ({ state }) => <StateBadge state={state} /> },
  { key: "name", title: "Run", sort: "server", class: "run-cell", render: (run) => <NameCell run={run} /> },
  { key: "created", title: "Started", sort: "server", render: (run) => <Age ms={run.created_ms} /> },
  { key: "duration", title: "Duration", sort: "server", numeric: true, class: "duration-cell", render: (run) => <Elapsed startedMs={run.created_ms} endedMs={run.ended_ms} /> },
  { key: "experiment", title: "Experiment", sort: "server", render: ({ mlflow }) => mlflow && <FilterLink field="experiment" value={mlflow.experiment} /> },
  {
    key: "user",
    title: "Logged by",
    sort: "server",
    render: ({ mlflow }) => mlflow && (mlflow.task ? <a href={links.run(runOf(mlflow.task))}>{mlflow.task}</a> : <FilterLink field="user" value={mlflow.user} />),
  },
];

export function MlflowScreen({ id }: { id: string }) {
  if (id) return <MlflowRun id={id} />;
  const empty = (
    <EmptyState title="No MLflow runs yet">
      Stages and commands log here without any setup. On your own machine, set <code>MLFLOW_TRACKING_URI</code> to{" "}
      <code>{location.origin}/mlflow/{currentProject()}</code>, <code>MLFLOW_TRACKING_TOKEN</code> to the output of <code>runyard token mlflow</code>,
      and <code>MLFLOW_TRACKING_SERVER_CERT_PATH</code> to the cluster's CA certificate.
    </EmptyState>
  );
  return <RunSearch title="MLflow runs" mlflow leading={() => LEADING} empty={empty} />;
}
