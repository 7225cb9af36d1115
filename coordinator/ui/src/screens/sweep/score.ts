import type { SweepProgress, Trial } from "../../api/types";
import { formatCount } from "../../format";

/** Says which point of its curve a trial's score is. A stopped trial goes on logging until its process has ended. */
export function scoredAt({ status, value, stopped_step: step }: Trial, progress: SweepProgress | undefined): string {
  if (step !== undefined) return `${progress?.counts_reports ? "report" : "step"} ${formatCount(step)}`;
  if (value === undefined) return "";
  return status === "complete" ? `its ${progress?.summary ?? "last"} value` : "its last early-stop check";
}
