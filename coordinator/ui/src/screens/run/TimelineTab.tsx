// When each task waited, prepared and ran. The URL parameters are `stage`, `since` and `page`.

import type { Run } from "../../api";
import { Card, EmptyState, Segmented, StateIcon, Stats, toneOf, useNow } from "../../components";
import { formatDuration, formatTime, plural } from "../../format";
import { links, setParams, useParam } from "../../router";
import { usePagedRows } from "./Pager";
import { attemptNumber, isFinal, nodesOf, runTimes, shownKey, taskName, taskState } from "./tasks";
import { axisTicks, buildTimeline, retryPause, totalMs, type TimelineRow, type TimelineSegment } from "./timeline";

export function TimelineTab({ run }: { run: Run }) {
  const [stageName] = useParam("stage");
  const [since, setSince] = useParam("since", "start");
  const nowMs = useNow(isFinal(run) ? 0 : 1000);
  const wasRetried = retryPause(run) !== undefined;
  const fromMs = wasRetried && since === "retry" ? run.started_ms : run.created_ms;
  const all = buildTimeline(run, nowMs, fromMs).filter(({ stage }) => !stageName || stage.name === stageName);
  const { rows, pager } = usePagedRows(all);
  const segments = all.flatMap((row) => row.segments);
  const spanMs = segments.reduce((last, { endMs }) => Math.max(last, endMs), run.ended_ms || nowMs) - fromMs;
  const ticks = axisTicks(Math.max(spanMs, 1));
  const percent = (ms: number) => `${(100 * ms) / Math.max(spanMs, 1)}%`;
  const attempted = segments.filter(({ attempt }) => attempt);
  const unsuccessful = attempted.filter(({ phase, state }) => phase === "running" && toneOf(state) === "bad");
  const total = (some: TimelineSegment[], phase: TimelineSegment["phase"]) => formatDuration(totalMs(some, phase)) || "0 s";
  const filters = (
    <>
      {wasRetried && <Segmented label="Period" options={[["start", "Whole run"], ["retry", "Since the retry"]]} value={since} onChange={setSince} />}
      <select aria-label="Stage" value={stageName} onChange={(event) => setParams({ stage: event.currentTarget.value, page: undefined })}>
        <option value="">All stages</option>
        {run.stages.map(({ name }) => <option key={name} value={name}>{name}</option>)}
      </select>
    </>
  );
  return (
    <div class="stack">
      <Stats
        items={[
          wasRetried && since !== "retry" ? ["Elapsed", formatDuration((run.ended_ms || nowMs) - runTimes(run).startedMs), "without the pause before a retry"]
            : ["Elapsed", formatDuration(spanMs), `since ${formatTime(fromMs)}`],
          ["Waiting", total(segments, "waiting"), "for a node or a retry, all tasks"],
          ["Preparing", total(segments, "preparing"), "environments and inputs, all tasks"],
          ["Running", total(attempted, "running"), "all tasks"],
          ["In failed attempts", unsuccessful.length > 0 && total(unsuccessful, "running"), plural(unsuccessful.length, "attempt")],
        ]}
      />
      <Card title="Timeline" actions={filters} flush>
        {rows.length === 0 ? <EmptyState title="No tasks" /> : (
          <div class="timeline" style={{ "--tick": percent(ticks[1] ?? spanMs) }}>
            <div class="timeline-row timeline-axis" aria-hidden="true">
              <span />
              <div class="timeline-track">{ticks.map((ms) => <span key={ms} style={{ left: percent(ms) }}>{formatDuration(ms) || "0"}</span>)}</div>
            </div>
            {rows.map((row) => <TaskBars key={row.task.key} run={run} row={row} fromMs={fromMs} percent={percent} />)}
          </div>
        )}
        {pager}
        <div class="table-foot timeline-legend">
          {LEGEND.map(([label, classes]) => <span key={label}><span class={`timeline-bar ${classes}`} /> {label}</span>)}
        </div>
      </Card>
    </div>
  );
}

const LEGEND = [
  ["waiting", "waiting"], ["preparing", "preparing"], ["running", "running tone-busy"],
  ["succeeded", "running tone-good"], ["failed", "running tone-bad"], ["cached", "running cached tone-good"],
];

function TaskBars({ run, row: { task, segments }, fromMs, percent }: { run: Run; row: TimelineRow; fromMs: number; percent: (ms: number) => string }) {
  const [stage, suffix] = shownKey(task).split(/(\[.*)/);
  return (
    <div class="timeline-row">
      <a class="timeline-label" href={links.run(run.name, { task: task.key })}>
        <StateIcon state={taskState(task)} />
        <span class="timeline-name" title={taskName(task)}><span class="truncate">{stage}</span>{suffix}</span>
        {task.label && <span class="truncate" title={task.label}>{task.label}</span>}
      </a>
      <div class="timeline-track">
        {segments.map((segment, index) => {
          const { phase, state, startMs, endMs, attempt } = segment;
          const hasLink = attempt && phase === "running";
          return (
            <a
              key={index}
              class={`timeline-bar ${phase} ${state === "cached" ? "cached tone-good" : `tone-${toneOf(state)}`}`}
              style={{ left: percent(startMs - fromMs), width: state === "cached" ? undefined : percent(endMs - startMs) }}
              href={hasLink ? links.logs(attempt.key) : undefined}
              role={hasLink ? undefined : "img"}
              title={describeSegment(segment)}
              aria-label={describeSegment(segment)}
            />
          );
        })}
      </div>
      <span class="muted small number nowrap">{task.cached ? "cached" : formatDuration(totalMs(segments, "running"))}</span>
    </div>
  );
}

function describeSegment({ phase, state, startMs, endMs, attempt }: TimelineSegment): string {
  if (state === "cached") return "Restored from the cache";
  const duration = formatDuration(endMs - startMs) || "0 s";
  if (phase === "waiting") return `Waited ${duration}${attempt ? ` before attempt ${attemptNumber(attempt)}` : ""}`;
  if (!attempt) return `${state.replace("_", " for ")}, ${duration}`;
  const subject = `Attempt ${attemptNumber(attempt)} on ${nodesOf(attempt)}`;
  return phase === "preparing" ? `${subject}: ${duration} of preparation` : `${subject}: ${[state, duration, attempt.reason].filter(Boolean).join(", ")}`;
}
