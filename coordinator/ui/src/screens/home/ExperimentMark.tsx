import type { Run } from "../../api";
import { Chip, Message } from "../../components";
import { experimentLabel } from "./decisions";

export function ExperimentMark({ run }: { run: Run }) {
  if (!experimentLabel(run)) return null;
  return <p class="experiment-mark muted small"><Chip tone={run.no_promote ? "idle" : "warn"}>{experimentLabel(run)}</Chip> <Message text={run.experiment || run.no_promote} /></p>;
}
