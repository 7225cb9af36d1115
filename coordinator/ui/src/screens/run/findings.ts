// Picks the tasks that explain a run. Tasks of a stage that are alike get one explanation.

import type { Run, Stage, Task } from "../../api";
import { hasFailed, isFinal, nodesOf, stageState } from "./tasks";

export interface Finding {
  /** What to ask `Why` about: a task, or a sweep's stage. */
  target: string;
  stage: Stage;
  task?: Task;
  /** The number of other tasks that it stands for. */
  alike: number;
}

function grouped(run: Run, kindOf: (task: Task, stage: Stage) => string | undefined): Finding[] {
  return run.stages.flatMap((stage) => {
    const groups = new Map<string, Finding>();
    for (const task of stage.tasks) {
      const kind = kindOf(task, stage);
      if (kind === undefined) continue;
      const group = groups.get(kind);
      if (group) group.alike += 1;
      else groups.set(kind, { target: task.key, stage, task, alike: 0 });
    }
    return [...groups.values()];
  });
}

/** Returns the failures, earliest first, since later ones are often its consequences. A failed trial does not fail its run. */
export function findFailures(run: Run): Finding[] {
  if (run.state === "succeeded") return [];
  const tasks = grouped(run, (task) => (hasFailed(task) && !task.trial ? task.reason : undefined));
  const sweeps = run.stages.filter((stage) => stage.sweep && hasFailed(stage));
  return [
    ...tasks.sort((a, b) => (a.task?.ended_ms ?? 0) - (b.task?.ended_ms ?? 0)),
    ...sweeps.map((stage) => ({ target: `${run.name}/${stage.name}`, stage, alike: 0 })),
  ];
}

/** Returns what an unfinished run is doing or waiting for, with the problems first. */
export function findActivity(run: Run): Finding[] {
  if (isFinal(run) || run.waiting_for) return [];
  const order = ["unknown", "queued", "starting", "running", "waiting"];
  const isReady = (stage: Stage) => run.stages.every((other) => !stage.needs.includes(other.name) || isFinal(other));
  const readyStages = new Set(run.stages.filter(isReady));
  const findings = grouped(run, (task, stage) => {
    if (isFinal(task) || stageState(stage) === "waiting_approval" || (task.state === "waiting" && !readyStages.has(stage))) return undefined;
    return task.state === "unknown" ? `unknown ${nodesOf(task.attempts.at(-1))}` : task.state;
  });
  const rank = ({ task }: Finding) => order.indexOf(task?.state ?? "");
  return findings.sort((a, b) => rank(a) - rank(b));
}

export function findWarnings(run: Run): Finding[] {
  return grouped(run, (task) => task.warning || undefined);
}
