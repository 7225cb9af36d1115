// The tasks of a run, or all tasks of one stage. The URL parameters are `state`, `filter`, `sort` and `page`.

import { useLayoutEffect, useRef } from "preact/hooks";
import type { Run, Stage, Task } from "../../api";
import { Card, Chip, DataTable, Elapsed, EmptyState, Message, SearchInput, sortRows, StateBadge, type Column } from "../../components";
import { entryOf, formatCount, formatNumber, plural } from "../../format";
import { hrefWith, links, setParams, useParam } from "../../router";
import { usePagedRows } from "./Pager";
import { describeSweep } from "./PipelineGraph";
import { describeCounts, hasFailed, matchingTasks, nodesOf, shownKey, sortedEntries, stageState, stageTimes, taskName, taskState } from "./tasks";

/** A larger stage is one row, followed by its notable tasks. */
const STAGE_TASKS_MAX = 8;
const NOTABLE_TASKS_MAX = 3;
const METRIC_CHIPS_MAX = 4;
const METRIC_COLUMNS_MAX = 8;

interface TaskRow {
  stage: Stage;
  /** Absent in the row that stands for a whole stage. */
  task?: Task;
}

export function TaskTable({ run, stage, selected }: { run: Run; stage: Stage | undefined; selected: Task | undefined }) {
  return stage ? <StageTasks key={stage.name} run={run} stage={stage} selected={selected} /> : <RunTasks run={run} selected={selected} />;
}

function stageRows(stage: Stage): TaskRow[] {
  const { tasks, sweep } = stage;
  if (tasks.length > 0 && tasks.length <= STAGE_TASKS_MAX && !sweep) return tasks.map((task) => ({ stage, task }));
  const first = (isNotable: (task: Task) => boolean) => tasks.filter(isNotable).slice(0, NOTABLE_TASKS_MAX);
  const notable = new Set([...first((task) => task.key === sweep?.best_task), ...first(hasFailed), ...first(({ state }) => state === "running")]);
  return [{ stage }, ...[...notable].map((task) => ({ stage, task }))];
}

function RunTasks({ run, selected }: { run: Run; selected: Task | undefined }) {
  const { rows, pager } = usePagedRows(run.stages.flatMap(stageRows));
  const details: Column<TaskRow> = {
    key: "details",
    title: "Details",
    wide: true,
    render: (row) => (row.task ? <><TaskNotes stage={row.stage} task={row.task} /> <MetricChips task={row.task} /></> : <StageNotes stage={row.stage} />),
  };
  return (
    <Card title="Tasks" flush>
      <Rows columns={[...commonColumns(run).map((column) => ({ ...column, sort: undefined })), details]} rows={rows} selected={selected} />
      {pager}
    </Card>
  );
}

function StageTasks({ run, stage, selected }: { run: Run; stage: Stage; selected: Task | undefined }) {
  const [state] = useParam("state");
  const [filter] = useParam("filter");
  const [order] = useParam("sort");
  const element = useRef<HTMLDivElement>(null);
  useLayoutEffect(() => {
    if (!selected) element.current?.scrollIntoView({ block: "nearest" });
  }, []);
  const names = [...new Set(stage.tasks.flatMap((task) => Object.keys(task.metrics)))].sort().slice(0, METRIC_COLUMNS_MAX);
  const columns: Column<TaskRow>[] = [
    ...commonColumns(run),
    ...names.map((name): Column<TaskRow> => {
      const value = ({ task }: TaskRow) => task && entryOf(task.metrics, name);
      return { key: `metrics.${name}`, title: name, numeric: true, render: (row) => formatNumber(value(row)), sort: value };
    }),
    { key: "details", title: "Details", wide: true, render: ({ task }) => task && <TaskNotes stage={stage} task={task} /> },
  ];
  const matching = stage.tasks.filter(matchingTasks(filter)).filter((task) => !state || (task.trial || task.state) === state).map((task) => ({ stage, task }));
  const failedFirst = sortRows(matching, ({ task }) => Number(!hasFailed(task)));
  // The table sorts only the page that it is given.
  const sortValue = columns.find(({ key }) => key === order.replace(/^-/, ""))?.sort;
  const { rows, pager } = usePagedRows(typeof sortValue === "function" ? sortRows(matching, sortValue, order.startsWith("-")) : failedFirst);
  const counts = stage.task_counts;
  const filters = (
    <>
      <select aria-label="State" value={state} onChange={(event) => setParams({ state: event.currentTarget.value, page: undefined })}>
        <option value="">All states</option>
        {counts.map(({ state: name, tasks }) => <option key={name} value={name}>{name} ({formatCount(tasks)})</option>)}
        {state && !counts.some((count) => count.state === state) && <option value={state}>{state} (0)</option>}
      </select>
      <SearchInput label="Filter tasks" value={filter} onChange={(text) => setParams({ filter: text, page: undefined })} />
      <a class="button" href={links.run(run.name)}>All stages</a>
    </>
  );
  return (
    <div ref={element}>
      <Card title={`Tasks of ${stage.name}`} actions={filters} flush>
        <Rows columns={columns} rows={rows} selected={selected} emptyTitle={stage.tasks.length > 0 ? "No task matches" : "This stage has no tasks"} />
        {pager}
      </Card>
    </div>
  );
}

function Rows({ columns, rows, selected, emptyTitle = "No tasks" }: { columns: Column<TaskRow>[]; rows: TaskRow[]; selected?: Task; emptyTitle?: string }) {
  return (
    <DataTable
      label="Tasks"
      columns={[...columns, LINK_COLUMN]}
      rows={rows}
      rowKey={({ stage, task }) => task?.key ?? stage.name}
      rowClass={({ task }) => (task && task === selected ? "selected" : undefined)}
      empty={<EmptyState title={emptyTitle} />}
    />
  );
}

const LINK_COLUMN: Column<TaskRow> = {
  key: "link",
  title: <span class="visually-hidden">Link</span>,
  render: ({ stage, task }) => {
    if (!task) return null;
    if (stage.kind === "gate") return <a href={links.gate(task.key)}>Gate</a>;
    const log = task.cached ? task.cached_from : task.attempts.length > 0 && task.key;
    return log && <a href={links.logs(log)} aria-label={`Log of ${taskName(task)}`}>Log</a>;
  },
};

function commonColumns(run: Run): Column<TaskRow>[] {
  const state = ({ stage, task }: TaskRow) => (task ? taskState(task) : stageState(stage));
  const nodes = ({ task }: TaskRow) => nodesOf(task?.attempts.at(-1));
  const times = ({ stage, task }: TaskRow) => (task ? { startedMs: task.started_ms, endedMs: task.ended_ms || task.attempts.at(-1)?.ended_ms || 0 } : stageTimes(stage));
  const name = ({ stage, task }: TaskRow) => task
    ? <><a href={hrefWith({ task: task.key })}>{shownKey(task)}</a> <span class="muted" title={task.label}>{task.label}</span></>
    : <a href={links.run(run.name, { stage: stage.name })}>{stage.name} <span class="muted">({plural(stage.tasks.length, "task")})</span></a>;
  return [
    { key: "task", title: "Task", render: (row) => <div class="truncate run-task-name">{name(row)}</div>, sort: ({ task }) => task?.key },
    { key: "state", title: "State", render: (row) => <StateBadge state={state(row)} />, sort: state },
    { key: "node", title: "Node", class: "muted", render: (row) => <div class="truncate run-task-name">{nodes(row)}</div>, sort: nodes },
    {
      key: "duration",
      title: "Duration",
      numeric: true,
      render: (row) => <Elapsed {...times(row)} />,
      sort: ({ task }) => (task?.started_ms ? (task.ended_ms || Date.now()) - task.started_ms : undefined),
    },
  ];
}

function StageNotes({ stage }: { stage: Stage }) {
  return <Message text={[stage.sweep && stage.tasks.length > 0 ? describeSweep(stage) : describeCounts(stage), stage.reason].filter(Boolean).join("; ")} />;
}

function TaskNotes({ stage, task }: { stage: Stage; task: Task }) {
  const last = task.attempts.at(-1);
  const reason = [task.reason || (task.state === "succeeded" ? "" : last?.reason), task.exception].filter(Boolean).join(": ");
  return (
    <>
      {task.key === stage.sweep?.best_task && <><Chip tone="good">best</Chip> </>}
      {task.cached && <><Chip tone="good" title={task.cache_reason}>cached</Chip> </>}
      {task.attempts.length > 1 && <><Chip tone="warn">{plural(task.attempts.length, "attempt")}</Chip> </>}
      {reason && <span class="run-reason" title={reason}><Message text={reason} /></span>}
    </>
  );
}

function MetricChips({ task }: { task: Task }) {
  const metrics = sortedEntries(task.metrics);
  return (
    <>
      {metrics.slice(0, METRIC_CHIPS_MAX).map(([name, value]) => <span key={name} class="run-metric"><span class="muted">{name}</span> {formatNumber(value)} </span>)}
      {metrics.length > METRIC_CHIPS_MAX && <a class="nowrap" href={hrefWith({ task: task.key })}>{formatCount(metrics.length - METRIC_CHIPS_MAX)} more</a>}
    </>
  );
}
