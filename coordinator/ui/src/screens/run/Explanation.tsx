// Says why a task failed or waits, or what it is doing, as `runyard why` does.

import { useRpc, type ResourceHolder, type Run, type WhyResponse } from "../../api";
import { Facts, Message, StateIcon, toneOf } from "../../components";
import { formatBytes, formatCount, plural } from "../../format";
import { FailureLog, LogTail } from "../../logs/LogTail";
import { links } from "../../router";
import { currentProject } from "../../session";
import { canRetry, RetryButton } from "./Actions";
import { attemptNumber, defaultWorker, hasFailed, isFinal, taskName, type ExplainedTasks } from "./tasks";

const START_LINES = 12;
const PROGRESS_LINES = 4;

const VERBS: Record<string, string> = {
  failed: "failed",
  error: "ended in an infrastructure error",
  unknown: "is on a node that is not responding",
};

export function Explanation({ run, group: { target, stage, task, alike } }: { run: Run; group: ExplainedTasks }) {
  const subject = task ?? stage;
  const { state } = subject;
  const { data, error } = useRpc("Runs/Why", { target }, { intervalMs: isFinal(subject) ? 0 : undefined });
  // The cached answer may describe the task's previous state.
  const why = data && isFinal(data) === isFinal(subject) ? data : undefined;
  const attempt = task?.attempts.at(-1);
  const worker = hasFailed(subject) ? why?.log : (task?.starting_server?.worker ?? (state === "running" ? defaultWorker(attempt)?.key : undefined));
  const earlier = !isFinal(subject) && task?.attempts.findLast(({ outcome }) => outcome && outcome !== "succeeded");
  // The heading has the outcome, and the line about the attempt has the exit code.
  const sentence = why ? why.sentence.slice(why.sentence.startsWith(why.opening) ? why.opening.length : 0) : subject.reason;
  return (
    <section class={`card run-finding tone-${state === "queued" ? "warn" : toneOf(state)}`}>
      <div class="row">
        <StateIcon state={state} />
        <h2 class="grow">
          <a href={links.run(run.name, task ? { task: target } : { stage: stage.name })}>{task ? taskName(task) : stage.name}</a> {VERBS[state] ?? `is ${state}`}
          {alike > 0 && <a class="run-alike" href={links.run(run.name, { stage: stage.name, state: task?.trial || state, filter: task?.exception })}>and {formatCount(alike)} more like it</a>}
        </h2>
        {stage.sweep && <a class="button" href={links.sweep(`${run.name}/${stage.name}`)}>Open the sweep</a>}
        {stage.kind === "deploy" && <a class="button" href={links.deployment()}>Deployments</a>}
        {worker && <a class={hasFailed(subject) ? "button primary" : "button"} href={links.logs(worker)}>Open the log</a>}
        {hasFailed(subject) && canRetry(run) && !stage.name.includes(".") && <RetryButton run={run} stage={stage.name} />}
      </div>
      {sentence && <p><Message text={sentence} /></p>}
      {error && <p class="muted">No further explanation is available: <Message text={error.message} /></p>}
      {why && <WaitDetails why={why} />}
      {hasFailed(subject) ? why && <FailureLog why={why} /> : worker && <LogTail worker={worker} count={task?.starting_server ? START_LINES : PROGRESS_LINES} />}
      {earlier && <p class="muted">Attempt <a href={links.logs(earlier.key)}>{attemptNumber(earlier)}</a> did not succeed: <Message text={earlier.reason || earlier.outcome} /></p>}
    </section>
  );
}

export function WaitDetails({ why }: { why: WhyResponse }) {
  if (!why.position && !why.cheapest_change && why.holders.length === 0) return null;
  const holders = (
    <>
      {why.holders.map((holder, index) => <Holder key={index} holder={holder} />)}
      {why.holders_omitted > 0 && <div class="muted">and {plural(why.holders_omitted, "more run")}</div>}
    </>
  );
  return (
    <Facts
      items={[
        ["Position", why.position > 0 && <>{formatCount(why.position)} in <a href={links.fleet()}>the queue</a></>],
        ["Held by", why.holders.length > 0 && holders],
        ["To start it", why.cheapest_change && <Message text={why.cheapest_change} />],
      ]}
    />
  );
}

function Holder({ holder }: { holder: ResourceHolder }) {
  const held = [
    holder.gpu_thousandths > 0 && plural(holder.gpu_thousandths / 1000, "GPU"),
    holder.cpu_milli > 0 && plural(holder.cpu_milli / 1000, "core"),
    holder.memory_bytes > 0 && `${formatBytes(holder.memory_bytes)} of memory`,
    holder.has_reservation && "a reservation",
  ];
  const [name = "", revision] = holder.run.split("@");
  const link = <a href={revision ? links.deployment(name) : links.run(name)}>{holder.run}</a>;
  return (
    <div>
      {holder.hidden ? "other projects" : holder.project === currentProject() ? link : `${holder.project}/${holder.run}`}
      {holder.user && ` of ${holder.user}`}: {held.filter(Boolean).join(", ")}
    </div>
  );
}
