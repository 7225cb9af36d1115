// The waiting tasks of all projects in scheduling order, each with the scheduler's reason.

import { useState } from "preact/hooks";
import { useRpc, type QueueEntry, type QueueReservation, type QueueResponse } from "../../api";
import { Card, Chip, DataTable, Elapsed, EmptyState, Message, Notice, StateBadge, type Column } from "../../components";
import { formatCount, formatDuration, plural } from "../../format";
import { links, runOf, useParam } from "../../router";
import { describeRequest } from "./gpus";
import { OTHER_PROJECTS, ProjectLink } from "./ProjectLink";

const ENTRIES_SHOWN = 100;
/** How many entries show their remedies without a click. Each takes several passes of the scheduler. */
const ENTRIES_EXPLAINED = 5;

const idOf = (entry: QueueEntry) => `${entry.project}/${entry.task}`;

export function Queue({ queue }: { queue: QueueResponse }) {
  const [extent, setExtent] = useParam("entries");
  const explained = queue.items.filter(({ reason }) => reason).slice(0, ENTRIES_EXPLAINED).map(idOf);
  const columns: Column<QueueEntry>[] = [
    { key: "position", title: "Position", numeric: true, class: "muted", render: (it) => (it.last_position > it.position ? `${it.position}–${it.last_position}` : it.position || "") },
    { key: "task", title: "Task", class: "queue-task", render: (it) => <QueuedTask entry={it} /> },
    { key: "owner", title: "Owner", render: (it) => !it.hidden && <>{it.user} <span class="muted">in {it.project}</span></> },
    { key: "needs", title: "Needs", render: (it) => <>{describeRequest(it)} {it.priority && it.priority !== "normal" && <Chip>{it.priority}</Chip>}</> },
    { key: "waited", title: "Waited", numeric: true, render: (it) => <Elapsed startedMs={it.queued_at_ms} endedMs={0} /> },
    { key: "status", title: "Status", render: (it) => <StateBadge state={it.status} tone={it.status === "reserved" ? "busy" : undefined} /> },
    { key: "reason", title: "Why it waits", wide: true, render: (it) => it.reason && <Reason entry={it} isExplained={explained.includes(idOf(it))} /> },
  ];
  const rows = (extent === "all" ? queue.items : queue.items.slice(0, ENTRIES_SHOWN)).map((entry, at) => ({ ...entry, key: entry.hidden ? at : idOf(entry) }));
  const empty = <EmptyState title="No task is waiting">Tasks appear here, in the order in which they will start, when they do not fit on the fleet.</EmptyState>;
  return (
    <>
      {queue.reservations.map((it, at) => <Notice key={at} tone="busy">{describeReservation(it)}</Notice>)}
      {queue.pool_notes.map((note) => <Notice key={note} tone="idle"><Message text={note} /></Notice>)}
      <Card flush class="queue">
        <DataTable<(typeof rows)[number]> label="Queue" columns={columns} rows={rows} rowKey={(it) => it.key} empty={empty} />
        {(rows.length < queue.items.length || queue.tasks_omitted > 0) && (
          <div class="table-foot">
            {formatCount(rows.length)} of {formatCount(queue.items.length)} entries{queue.tasks_omitted > 0 && `; ${plural(queue.tasks_omitted, "more task")} not listed`}
            {extent !== "all" && <button type="button" onClick={() => setExtent("all")}>Show all</button>}
          </div>
        )}
      </Card>
    </>
  );
}

function QueuedTask({ entry: { hidden, project, task, tasks } }: { entry: QueueEntry }) {
  const [deployment, revision] = runOf(task).split("@");
  const to = revision ? links.deployment(deployment, { revision }) : links.run(runOf(task), { task });
  return (
    <>
      {hidden ? <span class="muted">{OTHER_PROJECTS}</span> : <ProjectLink project={project} to={to}><b>{task}</b></ProjectLink>}
      {tasks > 1 && <span class="muted"> and {formatCount(tasks - 1)} more</span>}
    </>
  );
}

/** Shows the queue's reason, or what `runyard why` says, which has the remedies. */
function Reason({ entry: { project, task, reason }, isExplained }: { entry: QueueEntry; isExplained: boolean }) {
  const [wasAsked, setAsked] = useState(false);
  const isWanted = isExplained || wasAsked;
  const { data: why, error } = useRpc("Runs/Why", isWanted ? { project, target: task } : null, { intervalMs: 10_000 });
  return (
    <>
      <Message text={why?.sentence ?? reason} />
      {why?.cheapest_change && <div class="muted small">Would help: <Message text={why.cheapest_change} /></div>}
      {error && <div class="muted small"><Message text={error.message} /></div>}
      {!isWanted && <button type="button" class="quiet" onClick={() => setAsked(true)}>What would help?</button>}
    </>
  );
}

function describeReservation({ hidden, task, nodes, starts_within_ms: withinMs }: QueueReservation): string {
  const start = withinMs === undefined
    ? "Its start is unknown: work in its way has no timeout."
    : withinMs === 0 ? "It is about to start." : `It starts within ${formatDuration(Math.ceil(withinMs / 60_000) * 60_000)}.`;
  return `Reserved for ${hidden ? "a task in another project" : task} on ${nodes.join(", ")}. ${start}`;
}
