// A run in a list: what it is, and what it is doing or how it ended.

import type { Run, Stage } from "../../api";
import { Message, toneOf } from "../../components";
import { formatNumber } from "../../format";
import { links } from "../../router";
import { RunTags } from "../run/RunTags";
import { FailureCause } from "./FailureCause";
import { GateLine } from "./GateCell";

const STAGE_MARKS_MAX = 16;

function sweepProgress({ sweep }: Stage): string {
  return sweep ? `${sweep.finished}/${sweep.planned} trials${sweep.best_task ? `, best ${formatNumber(sweep.best_value)}` : ""}` : "";
}

/** Returns what a run is doing, or why it waits or failed. */
function activity(run: Run): string {
  const running = run.stages.filter(({ state }) => state === "running").map((stage) => [stage.name, sweepProgress(stage) || stage.reason].filter(Boolean).join(": "));
  const explained = run.state === "succeeded" ? undefined : run.stages.find(({ state, reason }) => reason && !["succeeded", "skipped", "cancelled"].includes(state));
  return (run.waiting_for && `waiting for ${run.waiting_for}`) || running.join(", ") || (explained ? `${explained.name}: ${explained.reason}` : run.reason_label || run.reason);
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

/** `showsGate` adds the verdict and the gated metric. */
export function RunCell({ run, showsGate = false }: { run: Run; showsGate?: boolean }) {
  const hasCrashed = ["failed", "error"].includes(run.state) && !run.outcome;
  const text = activity(run);
  // The verdict explains a rejection, and the name of a run's only stage adds nothing to its state.
  const isRedundant = (showsGate && run.outcome === "rejected" && run.gate?.decision === "rejected") || run.stages.every(({ name }) => name === text);
  const note = isRedundant ? "" : text;
  const subject = run.title || (run.command ? "" : run.git?.subject);
  return (
    <div class="two-lines">
      <div class="truncate">
        <a class="run-name" href={links.run(run.name)}>{run.name}</a>
        {subject && <span title={subject}>{subject} </span>}
        {run.command && <span class="run-command mono" title={run.command}>{run.command}</span>}
      </div>
      <div class="second-line">
        {run.stages.length > 1 && <StageMarks run={run} />}
        <RunTags run={run} />
        {showsGate && !hasCrashed && <GateLine run={run} />}
        {hasCrashed ? <FailureCause run={run} /> : note && <span class="truncate run-note" title={note}><Message text={note} /></span>}
      </div>
    </div>
  );
}
