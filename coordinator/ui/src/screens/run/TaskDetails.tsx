// Everything that is known about one task.

import { useLayoutEffect, useRef } from "preact/hooks";
import type { Attempt, Checkpoint, Run, Stage, Task, Worker } from "../../api";
import { Markdown } from "../../artifacts/Markdown";
import { Age, Card, Chip, Elapsed, Facts, Icon, Message, StateBadge } from "../../components";
import { formatBytes, formatCount, formatDuration, formatNumber, plural } from "../../format";
import { hrefWith, links, runOf } from "../../router";
import { outputSource } from "./ArtifactsTab";
import { describeKeptSize, keptEntries } from "./keptFiles";
import { attemptNumber, attemptState, shortKey, sortedEntries, taskName, taskState } from "./tasks";
import { formatMoney } from "./usage";

const KEPT_SHOWN = 12;

export function TaskDetails({ run, stage, task }: { run: Run; stage: Stage; task: Task }) {
  const element = useRef<HTMLDivElement>(null);
  useLayoutEffect(() => void element.current?.scrollIntoView({ block: "nearest" }), []);
  const isOnlyTask = stage.tasks.length === 1 && !stage.sweep;
  const metrics = sortedEntries(task.metrics);
  const values = sortedEntries(task.values);
  const outputs = task.outputs.map(({ name, bytes, files, expired }) => (
    <div key={name}>
      <a href={links.run(run.name, { tab: "artifacts", source: outputSource(task, name) })}>{name}</a>{" "}
      <span class="muted">{formatBytes(bytes)}, {plural(files, "file")}{expired !== undefined && ", expired"}</span>
    </div>
  ));
  const actions = (
    <>
      {stage.kind === "gate" && <a class="button" href={links.gate(task.key)}>Open the gate</a>}
      {stage.kind === "deploy" && <a class="button" href={links.deployment()}>Deployments</a>}
      {task.attempts.length > 0 && <a class="button" href={links.logs(task.key)}>Log</a>}
      {(task.attempts.length > 0 || metrics.length > 0) && <a class="button" href={links.run(run.name, { tab: "metrics", of: task.key })}>Curves</a>}
      <a class="button quiet" href={hrefWith({ task: undefined, ...(isOnlyTask && { stage: undefined }) })} aria-label="Close the task"><Icon name="cross" /></a>
    </>
  );
  return (
    <div ref={element}>
      <Card class="run-task" title={<>{taskName(task)} <StateBadge state={taskState(task)} /></>} actions={actions}>
        <div class="stack">
          <Facts
            items={[
              ["Reason", task.reason && <Message text={task.reason} />],
              ["Exception", task.exception && <code>{task.exception}</code>],
              ["Address", task.endpoint?.addresses.map((it) => <div key={it}><code>{it}</code></div>)],
              ["Checks", task.check_result && <Message text={task.check_result} />],
              ["Warning", task.warning && <span class="warn"><Message text={task.warning} /></span>],
              ["Cache", task.cache_reason && <Message text={`${task.cached ? "hit" : "miss"}: ${task.cache_reason}`} />],
              ["Cost", isOnlyTask && formatMoney(stage.cost_micros)],
              ["Metrics", metrics.length > 0 && metrics.map(([name, value]) => <span key={name} class="run-metric"><span class="muted">{name}</span> {formatNumber(value, 6)}</span>)],
              ["Values", values.length > 0 && values.map(([name, value]) => <div key={name}><span class="muted">{name}</span> <code>{value}</code></div>)],
              ["Outputs", outputs.length > 0 && outputs],
              ["Kept files", (task.kept.length > 0 || task.is_uploading_kept) && <KeptList run={run} task={task} />],
              ["Content key", task.content_key && <code title={task.content_key}>{task.content_key.slice(0, 12)}</code>],
              ["Needs", stage.needs.join(", ")],
            ]}
          />
          {task.attempts.toReversed().map((attempt) => <AttemptDetails key={attempt.key} attempt={attempt} />)}
          {task.summary && <div class="run-attempt"><Markdown text={task.summary} /></div>}
        </div>
      </Card>
    </div>
  );
}

function KeptList({ run, task }: { run: Run; task: Task }) {
  const entries = keptEntries(task);
  return (
    <div class="run-kept">
      {entries.slice(0, KEPT_SHOWN).map(({ key, name, kindLabel, origin, files }) => (
        <div key={key}>
          <a href={links.run(run.name, { tab: "artifacts", source: key })}>{name}</a>{" "}
          <Chip tone={files.kind === "partial" ? "warn" : "idle"}>{kindLabel}</Chip>{" "}
          <span class="muted">{origin}, {describeKeptSize(files)}</span>
          {files.note && <p class="warn"><Message text={files.note} /></p>}
        </div>
      ))}
      {entries.length > KEPT_SHOWN && (
        <a href={links.run(run.name, { tab: "artifacts", artifacts: shortKey(task.key) })}>and {formatCount(entries.length - KEPT_SHOWN)} more</a>
      )}
      {task.is_uploading_kept && <p class="muted">still uploading</p>}
    </div>
  );
}

/** With `--resume-from`, the checkpoint is another run's. */
function ResumedFrom({ attempt, from }: { attempt: Attempt; from: Checkpoint }) {
  const run = runOf(from.attempt);
  const origin = run === runOf(attempt.key) ? shortKey(from.attempt) : <a href={links.run(run, { task: from.attempt })}>{from.attempt}</a>;
  return <>resumed from checkpoint {from.step} of {origin}</>;
}

function AttemptDetails({ attempt }: { attempt: Attempt }) {
  const { from, saved, lost_ms: lostMs } = attempt;
  const notes = [
    from && <ResumedFrom attempt={attempt} from={from} />,
    saved && `last checkpoint ${saved.step}`,
    lostMs && attempt.outcome !== "succeeded" && `${formatDuration(lostMs)} of work lost`,
    attempt.ended_ms > 0 && !attempt.released && "devices not released yet",
  ].filter(Boolean);
  return (
    <div class="run-attempt">
      <div class="row">
        <b>Attempt {attemptNumber(attempt)}</b>
        <StateBadge state={attemptState(attempt)} />
        <Elapsed startedMs={attempt.started_ms} endedMs={attempt.ended_ms} />
        <span class="grow"><Message text={attempt.reason} /></span>
        <span class="muted"><Age ms={attempt.placed_ms} /></span>
      </div>
      {notes.length > 0 && <p>{notes.map((note, index) => <>{index > 0 && "; "}{note}</>)}</p>}
      {attempt.workers.map((worker, rank) => (
        <p key={worker.key} class="muted">
          <a href={links.logs(worker.key)}>{attempt.workers.length > 1 ? `Log of worker ${rank}` : "Log"}</a> · {describeWorker(worker, attempt)}
        </p>
      ))}
    </div>
  );
}

function describeWorker(worker: Worker, attempt: Attempt): string {
  const gpus = worker.share_thousandths === undefined ? worker.devices.length : worker.share_thousandths / 1000;
  return [
    `on ${worker.node}`,
    gpus > 0 && plural(gpus, "GPU"),
    (!attempt.outcome || worker.phase === "wedged") && [worker.phase, worker.detail].filter(Boolean).join(": "),
    worker.exit_code !== undefined && `exit code ${worker.exit_code}`,
    worker.signal !== undefined && `signal ${worker.signal}`,
    worker.oom && "out of memory",
    worker.memory_peak_bytes > 0 && `peak memory ${formatBytes(worker.memory_peak_bytes)}`,
    worker.cpu_ms > 0 && `${formatDuration(worker.cpu_ms)} of CPU time`,
  ].filter(Boolean).join(" · ");
}
