// Turns the attempts of a run into bars on a time axis.

import type { Attempt, Run, Stage, Task } from "../../api";
import { attemptState, isFinal, parentStages, stageTimes, taskState } from "./tasks";

export interface TimelineSegment {
  phase: "waiting" | "preparing" | "running";
  startMs: number;
  endMs: number;
  /** The state of the attempt, or of a task without attempts. */
  state: string;
  attempt?: Attempt;
}

export interface TimelineRow {
  stage: Stage;
  task: Task;
  segments: TimelineSegment[];
}

/** Returns a row for each task, without what happened before `fromMs`. */
export function buildTimeline(run: Run, nowMs: number, fromMs = run.created_ms): TimelineRow[] {
  const endTimes = new Map(run.stages.map((stage) => [stage, isFinal(stage) ? stageTimes(stage).endedMs : nowMs]));
  const pause = retryPause(run);
  return run.stages.flatMap((stage) => {
    const readyMs = parentStages(run, stage).reduce((last, parent) => Math.max(last, endTimes.get(parent) ?? 0), run.created_ms);
    return stage.tasks.map((task) => {
      const segments = taskSegments(stage, task, readyMs, nowMs).flatMap((segment) => withoutPause(segment, pause)).map((segment) => ({ ...segment, startMs: Math.max(segment.startMs, fromMs) }));
      const isVisible = ({ phase, startMs, endMs }: TimelineSegment) => endMs > startMs || (endMs === startMs && phase === "running");
      return { stage, task, segments: segments.filter(isVisible) };
    });
  });
}

/** Returns the period between the run's last failure and its retry, if it was retried. */
export function retryPause({ stages, started_ms }: Run): [startMs: number, endMs: number] | undefined {
  const ends = stages.flatMap(({ tasks }) => tasks.flatMap(({ attempts }) => attempts.map(({ ended_ms }) => ended_ms)));
  const startMs = ends.reduce((last, endMs) => (endMs < started_ms ? Math.max(last, endMs) : last), 0);
  return startMs > 0 ? [startMs, started_ms] : undefined;
}

function withoutPause(segment: TimelineSegment, pause: [number, number] | undefined): TimelineSegment[] {
  if (!pause || segment.phase !== "waiting") return [segment];
  return [{ ...segment, endMs: Math.min(segment.endMs, pause[0]) }, { ...segment, startMs: Math.max(segment.startMs, pause[1]) }];
}

function taskSegments(stage: Stage, task: Task, readyMs: number, nowMs: number): TimelineSegment[] {
  const segments: TimelineSegment[] = [];
  // A trial is created when its sweep has capacity for it, which the run does not record.
  let cursor = task.trial ? Infinity : readyMs;
  for (const attempt of task.attempts) {
    const [state, endMs] = [attemptState(attempt), attempt.ended_ms || nowMs];
    const startedMs = Math.min(attempt.started_ms || Infinity, endMs);
    segments.push({ phase: "waiting", startMs: cursor, endMs: Math.min(attempt.placed_ms, startedMs), state, attempt });
    segments.push({ phase: "preparing", startMs: attempt.placed_ms, endMs: startedMs, state, attempt });
    // An attempt that ended before it started still gets a mark in the colour of its outcome.
    if (attempt.started_ms || attempt.ended_ms) segments.push({ phase: "running", startMs: startedMs, endMs, state, attempt });
    cursor = Math.max(endMs, readyMs);
  }
  const [state, endMs] = [taskState(task), task.ended_ms || nowMs];
  const runsOnCoordinator = stage.kind === "gate" || stage.kind === "deploy";
  if (task.cached) segments.push({ phase: "running", startMs: endMs, endMs, state: "cached" });
  else if (task.state === "skipped") return segments;
  else if (runsOnCoordinator && task.state !== "waiting") segments.push({ phase: "running", startMs: cursor, endMs, state });
  else if (!isFinal(task) || task.attempts.length === 0) segments.push({ phase: "waiting", startMs: cursor, endMs, state });
  return segments;
}

export function totalMs(segments: readonly TimelineSegment[], phase: TimelineSegment["phase"]): number {
  return segments.reduce((sum, segment) => sum + (segment.phase === phase ? segment.endMs - segment.startMs : 0), 0);
}

const TICK_STEPS_S = [0.1, 0.2, 0.5, 1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 10_800, 21_600, 43_200];
const TICKS_MAX = 8;
const DAY_MS = 86_400_000;

/** Returns round offsets from 0 to `spanMs`. */
export function axisTicks(spanMs: number): number[] {
  const steps = TICK_STEPS_S.map((seconds) => seconds * 1000);
  const step = steps.find((ms) => spanMs / ms <= TICKS_MAX) ?? Math.ceil(spanMs / TICKS_MAX / DAY_MS) * DAY_MS;
  return Array.from({ length: Math.ceil(spanMs / step) }, (_, index) => index * step);
}
