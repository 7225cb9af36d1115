// The list of pipeline runs.

import type { ExperimentRun, Run } from "../../api";
import { Age, Elapsed, EmptyState, Icon, RunStateBadge, type Column } from "../../components";
import { runTimes } from "../run/tasks";
import { fillsColumn } from "./fields";
import { RunCell } from "./RunCell";
import { FilterLink, RunSearch } from "./RunSearch";

function BranchCell({ run: { git, trigger } }: { run: Run }) {
  return (
    <div class="two-lines">
      <div class="branch">
        {git?.branch && <><Icon name="branch" size={12} /><FilterLink field="branch" value={git.branch} /></>}
        {trigger?.kind === "pull_request" && <FilterLink field="pr" value={String(trigger.pull_request)}>#{trigger.pull_request}</FilterLink>}
      </div>
      <div class="second-line mono" title={git?.dirty ? "With uncommitted changes" : git?.commit}>{git?.commit.slice(0, 7)}{git?.dirty && "*"}</div>
    </div>
  );
}

function SubmittedCell({ run: { created_ms, trigger, principal, repeats } }: { run: Run }) {
  return (
    <div class="two-lines">
      <Age ms={created_ms} />
      <div class="second-line">
        {trigger && <FilterLink field="trigger" value={trigger.kind}>{trigger.kind.replace("_", " ")}{trigger.fork && " (fork)"}</FilterLink>}
        <FilterLink field="user" value={principal}>{repeats && "repeated "}by {principal}</FilterLink>
      </div>
    </div>
  );
}

function columns(runs: ExperimentRun[]): Column<ExperimentRun>[] {
  const hasBranches = fillsColumn(runs, ({ run }) => Boolean(run?.git?.commit));
  const all: (Column<ExperimentRun> | false)[] = [
    { key: "state", title: "State", sort: "server", render: ({ run }) => run && <RunStateBadge run={run} /> },
    { key: "name", title: "Run", sort: "server", class: "run-cell", render: ({ run }) => run && <RunCell run={run} showsGate /> },
    { key: "created", title: "Submitted", sort: "server", render: ({ run }) => run && <SubmittedCell run={run} /> },
    { key: "duration", title: "Duration", sort: "server", numeric: true, class: "duration-cell", render: ({ run }) => run && <Elapsed {...runTimes(run)} /> },
    hasBranches && { key: "branch", title: "Branch", sort: "server", class: "branch-cell", render: ({ run }) => run && <BranchCell run={run} /> },
  ];
  return all.filter((column) => column !== false);
}

export function RunsScreen() {
  const empty = <EmptyState title="No runs yet" cli={["run"]}>Submit the pipeline in your repository, and its run appears here.</EmptyState>;
  return <RunSearch title="Runs" mlflow={false} leading={columns} empty={empty} />;
}
