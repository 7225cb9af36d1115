import { useRpc, type ExperimentRun } from "../../api";
import { useParam } from "../../router";

/** Restricts the list to one pipeline. The names are loaded once a minute, and `runs` adds newer ones. */
export function PipelinePicker({ runs }: { runs: ExperimentRun[] }) {
  const [pipeline, setPipeline] = useParam("pipeline");
  const listed = useRpc("Pipelines/List", {}, { isSettled: () => true }).data?.items ?? [];
  const names = new Set([pipeline, ...listed.map(({ name }) => name), ...runs.map(({ run }) => run?.pipeline ?? "")]);
  return (
    <select class="pipeline-picker" aria-label="Pipeline" value={pipeline} onChange={(event) => setPipeline(event.currentTarget.value)}>
      <option value="">All pipelines</option>
      {[...names].filter(Boolean).sort().map((name) => <option key={name} value={name}>{name}</option>)}
    </select>
  );
}
