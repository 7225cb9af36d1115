// The list of pipeline runs.

import type { ExperimentRun, Run, Stage } from "../../api";
import { Age, Elapsed, EmptyState, Icon, StateBadge, toneOf, type Column } from "../../components";
import { formatNumber } from "../../format";
import { links } from "../../router";
import { runReason } from "../run/reason";
import { RunTags } from "../run/RunTags";
import { GateCell } from "./GateCell";
import { FilterLink, RunSearch } from "./RunSearch";

const STAGE_MARKS_MAX = 16;

function sweepProgress({ sweep }: Stage): string {
  return sweep ? `${sweep.finished}/${sweep.planned} trials${sweep.best_task ? `, best ${formatNumber(sweep.best_value)}` : ""}` : "";
}

/** Returns what a run is doing, or why it waits or failed. */
function activity(run: Run): string {
  const running = run.stages.filter(({ state }) => state === "running").map((stage) => [stage.name, sweepProgress(stage) || stage.reason].filter(Boolean).join(": "));
  const explained = run.state === "succeeded" ? undefined : run.stages.find(({ state, reason }) => reason && !["succeeded", "skipped", "cancelled"].includes(state));
  return (run.waiting_for && `waiting for ${run.waiting_for}`) || running.join(", ") || (explained ? `${explained.name}: ${explained.reason}` : runReason(run));
}

function StageMarks({ run }: { run: Run }) {
  const describe = (stage: Stage) => [`${stage.name}: ${stage.state}`, sweepProgress(stage)].filter(Boolean).join(", ");
  return (
    <span class="stage-marks" role="img" aria-label={run.stages.map(describe).join("; ")}>
      {run.stages.slice(0, STAGE_MARKS_MAX).map((stage) => <span key={stage.name} class={`tone-${toneOf(stage.state)}`} title={describe(stage)} />)}
      {run.stages.length > STAGE_MARKS_MAX && "…"}
    </span>
  );
}

function RunCell({ run }: { run: Run }) {
  const note = activity(run);
  return (
    <div class="two-lines">
      <div class="truncate">
        <a class="run-name" href={links.run(run.name)}>{run.name}</a>
        <span title={run.title || run.git?.subject}>{run.title || run.git?.subject}</span>
      </div>
      <div class="second-line">
        <StageMarks run={run} />
        <RunTags run={run} />
        <span class="truncate" title={note}>{note}</span>
      </div>
    </div>
  );
}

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

function TriggerCell({ run: { trigger, principal, repeats } }: { run: Run }) {
  const kind = trigger?.kind ?? "manual";
  return (
    <div class="two-lines">
      <FilterLink field="trigger" value={kind}>{kind.replace("_", " ")}{repeats && " (repeat)"}{trigger?.fork && " (fork)"}</FilterLink>
      <div class="second-line"><FilterLink field="user" value={principal} /></div>
    </div>
  );
}

const LEADING: Column<ExperimentRun>[] = [
  { key: "state", title: "State", sort: "server", render: ({ run, state }) => <StateBadge state={run?.outcome || state} /> },
  { key: "name", title: "Run", sort: "server", class: "run-cell", render: ({ run }) => run && <RunCell run={run} /> },
  { key: "branch", title: "Branch", sort: "server", render: ({ run }) => run && <BranchCell run={run} /> },
  { key: "trigger", title: "Trigger", sort: "server", render: ({ run }) => run && <TriggerCell run={run} /> },
  { key: "gate", title: "Gate", render: ({ run }) => run && <GateCell run={run} /> },
];

const TRAILING: Column<ExperimentRun>[] = [
  { key: "duration", title: "Duration", sort: "server", numeric: true, class: "muted", render: ({ run }) => run && <Elapsed startedMs={run.started_ms} endedMs={run.ended_ms} /> },
  { key: "created", title: "Submitted", sort: "server", numeric: true, class: "muted", render: (run) => <Age ms={run.created_ms} /> },
];

export function RunsScreen() {
  const empty = <EmptyState title="No runs yet" cli={["run"]}>Submit the pipeline in your repository, and its run appears here.</EmptyState>;
  return <RunSearch title="Runs" mlflow={false} leading={LEADING} trailing={TRAILING} empty={empty} />;
}
