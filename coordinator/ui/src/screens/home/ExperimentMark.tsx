import type { Run } from "../../api";
import { Chip } from "../../components";
import { experimentLabel } from "./decisions";

export function ExperimentMark({ run }: { run: Run }) {
  if (!run.experiment) return null;
  return <p class="experiment-mark muted small"><Chip tone={run.no_promote ? "idle" : "warn"}>{experimentLabel(run)}</Chip> {run.experiment}</p>;
}
