// The curves of a run. The URL parameter `of` narrows them to a stage, a task or an attempt.

import type { Run } from "../../api";
import { MetricCharts } from "../../components";
import { links, useParam } from "../../router";
import { attemptNumber, isSettled, shortKey, taskName } from "./tasks";

/** The tasks of a larger stage are reached from their own details. */
const LISTED_TASKS_MAX = 50;

export function MetricsTab({ run }: { run: Run }) {
  const [target, setTarget] = useParam("of", run.name);
  const options = new Map([[run.name, "All stages"]]);
  for (const { name, kind, tasks, sweep } of run.stages) {
    if (kind === "gate" || kind === "deploy") continue;
    options.set(`${run.name}/${name}`, sweep ? `${name}, all trials` : name);
    for (const task of tasks.length <= LISTED_TASKS_MAX ? tasks : []) {
      options.set(task.key, taskName(task));
      if (task.attempts.length > 1) task.attempts.forEach((attempt) => options.set(attempt.key, `${taskName(task)}, attempt ${attemptNumber(attempt)}`));
    }
  }
  if (!options.has(target)) options.set(target, shortKey(target));
  return (
    <div class="stack">
      <div class="row">
        <select class="run-scope" aria-label="Curves of" value={target} onChange={(event) => setTarget(event.currentTarget.value)}>
          {[...options].map(([key, label]) => <option key={key} value={key}>{label}</option>)}
        </select>
        <span class="grow" />
        <a class="button" href={links.runs({ select: run.name })}>Compare with other runs</a>
      </div>
      <MetricCharts targets={[target]} live={!isSettled(run)} />
    </div>
  );
}
