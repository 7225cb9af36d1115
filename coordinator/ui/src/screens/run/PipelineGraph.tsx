import type { Run, Stage } from "../../api";
import { Card, Chip, DirectedGraph, Elapsed, Icon, toneOf, type GraphNode } from "../../components";
import { formatCount, formatNumber, plural } from "../../format";
import { links } from "../../router";
import { allTasks, describeCounts, directParents, isFinal, stageState, stageTimes } from "./tasks";

/** One node per stage, whatever its number of tasks. A node selects its stage, or clears the selection. */
export function PipelineGraph({ run, selected }: { run: Run; selected: string | undefined }) {
  const nodes = [...directParents(run)].map(([stage, parents]): GraphNode => ({
    id: stage.name,
    parents: parents.map(({ name }) => name),
    title: stage.name,
    state: stageState(stage),
    badge: <CacheBadge stage={stage} />,
    detail: <StageProgress stage={stage} />,
    href: links.run(run.name, { stage: stage.name === selected ? undefined : stage.name }),
    selected: stage.name === selected,
  }));
  const tasks = allTasks(run);
  const cached = tasks.filter((task) => task.cached).length;
  const counts = `${plural(run.stages.length, "stage")}, ${plural(tasks.length, "task")}${cached > 0 ? `, ${formatCount(cached)} from the cache` : ""}`;
  return (
    <Card title="Pipeline" class="run-graph" actions={<span class="muted">{counts}</span>}>
      <DirectedGraph label="Pipeline" nodes={nodes} />
    </Card>
  );
}

function CacheBadge({ stage }: { stage: Stage }) {
  const cached = stage.tasks.filter((task) => task.cached).length;
  if (cached === 0) return null;
  const isPartial = cached < stage.tasks.length;
  return <Chip tone="good" title={`${plural(cached, "task")} restored from the cache`}><Icon name="bolt" size={11} />{isPartial && formatCount(cached)}</Chip>;
}

function StageProgress({ stage }: { stage: Stage }) {
  const { tasks, sweep } = stage;
  const times = stageTimes(stage);
  if (tasks.length <= 1 && !sweep) {
    const state = stageState(stage);
    if (tasks[0]?.cached) return <>cached</>;
    const hasRun = times.startedMs > 0 && (isFinal(stage) || state === "running");
    return <>{state.replace("_", " for ")}{hasRun && <> · <Elapsed {...times} /></>}</>;
  }
  const counts = describeCounts(stage);
  return (
    <span title={counts}>
      {sweep ? describeSweep(stage) : <>{counts}{times.startedMs > 0 && <> · <Elapsed {...times} /></>}</>}
      <span class="run-progress">
        {[...stage.task_counts].sort((a, b) => TONE_ORDER.indexOf(toneOf(a.state)) - TONE_ORDER.indexOf(toneOf(b.state))).map((count) => (
          <span key={count.state} class={`tone-${toneOf(count.state)}`} style={{ flexGrow: count.tasks }} />
        ))}
      </span>
    </span>
  );
}

const TONE_ORDER = ["good", "bad", "warn", "busy", "idle"];

export function describeSweep({ sweep }: Stage): string {
  return sweep ? `${sweep.finished}/${sweep.planned} trials${sweep.best_task ? `, best ${formatNumber(sweep.best_value)}` : ""}` : "";
}
