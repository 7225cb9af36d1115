// Facts about the stages and tasks of a run.

import type { Attempt, Run, Stage, Task, Worker } from "../../api";
import { formatCount } from "../../format";

const FINAL_STATES = ["succeeded", "failed", "error", "cancelled", "skipped"];

export function isFinal({ state }: { state: string }): boolean {
  return FINAL_STATES.includes(state);
}

export function hasFailed({ state }: { state: string }): boolean {
  return state === "failed" || state === "error";
}

export function allTasks(run: Run): Task[] {
  return run.stages.flatMap((stage) => stage.tasks);
}

/** Returns whether a run has ended and its agents have uploaded the last of its logs, metrics and kept files. */
export function isSettled(run: Run): boolean {
  return isFinal(run) && allTasks(run).every(({ logs, is_uploading_kept }) => logs !== "live" && logs !== "sealing" && !is_uploading_kept);
}

export function sortedEntries<T>(map: Record<string, T>): [string, T][] {
  return Object.entries(map).sort(([a], [b]) => a.localeCompare(b));
}

/** Removes the run's name from a key. */
export function shortKey(key: string): string {
  return key.slice(key.indexOf("/") + 1);
}

/** Returns a task's key within its run. The task that stands for unknown shards has no label, and is shown as its stage. */
export function shownKey({ key, label, trial }: Task): string {
  return label || trial ? shortKey(key) : shortKey(key).replace(/\[0\]$/, "");
}

/** Returns a name such as `train[2] seed=7`. */
export function taskName(task: Task): string {
  return `${shownKey(task)} ${task.label}`.trimEnd();
}

/** Returns the state to show: a trial's status, or `waiting_approval` for a gate that needs an approver. */
export function taskState(task: Task): string {
  return task.reason_kind === "awaits_approver" ? "waiting_approval" : task.trial || task.state;
}

export function stageState(stage: Stage): string {
  if (stage.approval?.state === "waiting") return "waiting_approval";
  return stage.kind === "gate" && stage.tasks[0] ? taskState(stage.tasks[0]) : stage.state;
}

export function attemptState(attempt: Attempt): string {
  return attempt.outcome === "failure" ? "failed" : attempt.outcome || attempt.state;
}

export function attemptNumber(attempt: Attempt): string {
  return attempt.key.slice(attempt.key.lastIndexOf(".") + 1);
}

export function nodesOf(attempt: Attempt | undefined): string {
  return [...new Set(attempt?.workers.map((worker) => worker.node))].join(", ");
}

/** Returns a text such as `1 failed, 29 cancelled`. */
export function describeCounts({ task_counts }: Stage): string {
  return task_counts.map(({ state, tasks }) => `${formatCount(tasks)} ${state}`).join(", ");
}

/** Returns the period that is a run's duration, which includes its work before a retry. */
export function runTimes({ started_ms, ended_ms, earlier_ms }: Run): { startedMs: number; endedMs: number } {
  // A retry may end without starting a task.
  const startMs = started_ms || (earlier_ms && ended_ms);
  return { startedMs: startMs && startMs - earlier_ms, endedMs: ended_ms };
}

/** A `TaskGroup` with its stage, and with its first task unless it is a failed sweep. */
export interface ExplainedTasks {
  target: string;
  stage: Stage;
  task?: Task;
  alike: number;
}

/** Looks up what the coordinator's groups of these kinds name. */
export function groupsOfKind(run: Run, ...kinds: string[]): ExplainedTasks[] {
  const tasks = new Map(allTasks(run).map((task) => [task.key, task]));
  return run.task_groups.filter(({ kind }) => kinds.includes(kind)).flatMap(({ target, alike, stage: name }) => {
    const stage = run.stages.find((it) => it.name === name);
    return stage ? [{ target, stage, task: tasks.get(target), alike }] : [];
  });
}

/** Returns each task's `SideListItem.rank`: failures, then running tasks, then the tasks of small stages, which have the run's results. */
export function rankTasks(run: Run): Map<Task, number> {
  const rank = (task: Task, { tasks }: Stage) => (hasFailed(task) && !task.trial ? -2 : task.state === "running" ? -1 : tasks.length);
  return new Map(run.stages.flatMap((stage) => stage.tasks.map((task) => [task, rank(task, stage)] as const)));
}

/** Returns when a stage's first task started and its last one ended; 0 if that has not happened. */
export function stageTimes(stage: Stage): { startedMs: number; endedMs: number } {
  const started = stage.tasks.reduce((first, task) => Math.min(first, task.started_ms || Infinity), Infinity);
  const ended = stage.tasks.reduce((last, task) => Math.max(last, task.ended_ms), 0);
  return { startedMs: started === Infinity ? 0 : started, endedMs: isFinal(stage) ? ended : 0 };
}

/** Returns the stages that a stage waits for. A stage that a gate added, such as `eval.champion`, lies between `eval` and the gate. */
export function parentStages(run: Run, stage: Stage): Stage[] {
  const repeats = (added: Stage, name: string) => added.kind === "evaluation" && added.needs.length === 0 && added.name.startsWith(`${name}.`);
  const wasAdded = (other: Stage) => stage.kind === "gate" && stage.needs.some((need) => repeats(other, need));
  return run.stages.filter((other) => stage.needs.includes(other.name) || wasAdded(other) || (other.kind === "evaluation" && repeats(stage, other.name)));
}

/** Returns each stage's parents, without those that it also waits for through another parent. */
export function directParents(run: Run): Map<Stage, Stage[]> {
  const parents = new Map(run.stages.map((stage) => [stage, parentStages(run, stage)]));
  return new Map([...parents].map(([stage, own]) => {
    const indirect = new Set(own.flatMap((parent) => parents.get(parent) ?? []));
    // A set's iteration includes what is added during it.
    for (const ancestor of indirect) parents.get(ancestor)?.forEach((next) => indirect.add(next));
    return [stage, own.filter((parent) => !indirect.has(parent))];
  }));
}

export interface TaskSelection {
  stage: Stage;
  task: Task;
  /** Absent unless the key names one. */
  attempt?: Attempt;
  worker?: Worker;
}

/** Finds what the key of a task, an attempt or a worker names. The run's name may be left out. */
export function findByKey(run: Run, text: string): TaskSelection | undefined {
  const key = text.includes("/") ? text : `${run.name}/${text}`;
  for (const stage of run.stages) {
    for (const task of stage.tasks.filter((candidate) => key.startsWith(candidate.key))) {
      if (key === task.key) return { stage, task };
      for (const attempt of task.attempts) {
        const worker = attempt.workers.find((candidate) => candidate.key === key);
        if (worker || attempt.key === key) return { stage, task, attempt, worker };
      }
    }
  }
  return undefined;
}

/** Returns the task whose log matters most: the first that failed, or a running one, or the one that ran longest. */
export function defaultLogTask(tasks: readonly Task[]): Task | undefined {
  const attempted = tasks.filter((task) => task.attempts.length > 0);
  const failed = attempted.filter((task) => hasFailed(task) && !task.trial).sort((a, b) => a.ended_ms - b.ended_ms);
  const duration = (task: Task) => (task.started_ms ? task.ended_ms - task.started_ms : 0);
  return failed[0] ?? attempted.find((task) => !isFinal(task)) ?? attempted.sort((a, b) => duration(b) - duration(a))[0] ?? tasks[0];
}

/** Returns the worker that failed by itself, or else the first. */
export function defaultWorker(attempt: Attempt | undefined): Worker | undefined {
  return attempt?.workers.find((worker) => worker.oom || worker.exit_code) ?? attempt?.workers[0];
}

/** Returns a predicate for the tasks whose name, values, state or exception contain `text`. */
export function matchingTasks(text: string): (task: Task) => boolean {
  const wanted = text.trim().toLowerCase();
  return (task) => wanted === "" || `${taskName(task)} ${taskState(task)} ${task.exception}`.toLowerCase().includes(wanted);
}
