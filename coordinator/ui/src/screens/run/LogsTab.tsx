// The logs of a run. The URL parameter `task` names a stage, a task, an attempt or a worker.

import { useEffect, useRef, useState } from "preact/hooks";
import type { Run } from "../../api";
import { Card, Elapsed, EmptyState, Message, Notice, StateIcon } from "../../components";
import { LogViewer } from "../../logs/LogViewer";
import { RetryFollower } from "../../logs/retry";
import { hrefWith, links, navigate, setParams, useParam } from "../../router";
import { SideList, type SideListItem } from "./SideList";
import { allTasks, attemptNumber, attemptState, defaultLogTask, defaultWorker, findByKey, isFinal, rankTasks, shortKey, taskName, taskState, type TaskSelection } from "./tasks";

function hrefOf(key: string): string {
  return hrefWith({ task: key, line: undefined });
}

export function LogsTab({ run }: { run: Run }) {
  const [key] = useParam("task");
  const selection = useSelection(run, key);
  const items = [...rankTasks(run)].map(([task, rank]): SideListItem => ({
    key: task.key,
    rank,
    text: `${taskName(task)} ${taskState(task)}`,
    href: () => hrefOf(task.key),
    render: () => (
      <>
        <StateIcon state={taskState(task)} />
        <span class={`truncate grow ${task.attempts.length > 0 ? "" : "muted"}`} title={taskName(task)}>{taskName(task)}</span>
        <span class="muted small">{task.cached ? "cached" : task.state !== "queued" && <Elapsed startedMs={task.started_ms} endedMs={task.ended_ms} />}</span>
      </>
    ),
  }));
  // The log comes first, so that `/` focuses its search field. The grid shows it on the right.
  return (
    <Card flush>
      <div class="run-panes with-side">
        {selection ? <TaskLog selection={selection} /> : key
          ? <EmptyState title="Log not found" cli={["logs", key]}>This run has no task or attempt named {key}. Choose one from the list.</EmptyState>
          : <EmptyState title="No tasks yet" />}
        <SideList label="Tasks" items={items} current={selection?.task.key} />
      </div>
    </Card>
  );
}

/** Resolves the `task` parameter. A default task is kept once it has a log, so that the view does not change while it is read. */
function useSelection(run: Run, key: string): TaskSelection | undefined {
  const kept = useRef<{ key: string; task: string }>();
  const named = findByKey(run, key);
  if (named) return named;
  if (kept.current?.key === key) return findByKey(run, kept.current.task);
  const tasks = key === "" || key === run.name ? allTasks(run) : run.stages.find(({ name }) => name === shortKey(key))?.tasks;
  const task = defaultLogTask(tasks ?? []);
  if (task?.attempts.length) kept.current = { key, task: task.key };
  return task && findByKey(run, task.key);
}

function TaskLog({ selection }: { selection: TaskSelection }) {
  const { task, attempt = task.attempts.at(-1), worker = defaultWorker(attempt) } = selection;
  const latest = task.attempts.at(-1);
  const [follower] = useState(() => new RetryFollower());
  const [line] = useParam("line");
  useEffect(() => {
    // A selected line is being read, so the notice only offers the retry.
    if (attempt && latest && follower.shouldMove(attempt, latest) && !line) setParams({ task: task.key });
  });
  if (!attempt || !latest || !worker) return <NoLog selection={selection} />;
  const notice = attempt !== latest
    ? <Notice>This is the log of attempt {attemptNumber(attempt)}. <a href={hrefOf(task.key)}>Open attempt {attemptNumber(latest)}: {attemptState(latest)}</a></Notice>
    : attempt.outcome && !isFinal(task) && <Notice>Attempt {attemptNumber(attempt)} has ended, and the task waits for its next one.</Notice>;
  const choose = (event: Event & { currentTarget: HTMLSelectElement }) => navigate(hrefOf(event.currentTarget.value));
  return (
    <LogViewer worker={worker.key} notice={notice}>
      <b class="truncate run-task-name" title={taskName(task)}>{taskName(task)}</b>
      {task.attempts.length > 1 && (
        <select aria-label="Attempt" value={attempt.key} onChange={choose}>
          {task.attempts.map((option) => <option key={option.key} value={option.key}>Attempt {attemptNumber(option)}: {attemptState(option)}</option>)}
        </select>
      )}
      {attempt.workers.length > 1 ? (
        <select aria-label="Worker" value={worker.key} onChange={choose}>
          {attempt.workers.map(({ key, node, exit_code }, rank) => <option key={key} value={key}>Worker {rank} on {node}{exit_code ? `: exit code ${exit_code}` : ""}</option>)}
        </select>
      ) : <span class="muted">on {worker.node}</span>}
      {attempt.reason && <span class={`truncate run-task-name ${attempt.outcome === "cancelled" ? "muted" : "bad"}`} title={attempt.reason}>{attempt.reason}</span>}
    </LogViewer>
  );
}

function NoLog({ selection: { stage, task } }: { selection: TaskSelection }) {
  const name = taskName(task);
  if (task.cached) {
    const origin = task.cached_from;
    return (
      <EmptyState title={`${name} was restored from the cache`}>
        {origin ? <>Its result comes from {origin}. <a href={links.logs(origin)}>Open that log</a></> : <Message text={task.cache_reason} />}
      </EmptyState>
    );
  }
  if (stage.kind === "gate" || stage.kind === "deploy") {
    return <EmptyState title={`A ${stage.kind} stage has no log`}><Message text={task.reason} /> <a href={hrefWith({ tab: undefined })}>See its details</a></EmptyState>;
  }
  if (isFinal(task)) return <EmptyState title={`${name} did not run`}><Message text={task.reason || `Its state is ${task.state}.`} /></EmptyState>;
  return <EmptyState title={`${name} has not started`}>Its log will appear here. <a href={hrefWith({ tab: undefined, task: task.key })}>See why it waits</a></EmptyState>;
}
