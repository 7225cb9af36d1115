// What the steps of a rollout mean.

import type { Rollout, RolloutStep } from "../../api/types";
import { formatDuration } from "../../format";
import type { Role } from "../../session";

export function describeStep({ weight_permille, mirror_permille, hold_ms, approval }: RolloutStep): string {
  const traffic = mirror_permille > 0 ? `${mirror_permille / 10}% mirrored` : `${weight_permille / 10}%`;
  return `${traffic}${hold_ms > 0 ? ` for ${formatDuration(hold_ms)}` : ""}${approval && `, ${approval} approves`}`;
}

/** Returns the role that may promote now. A submitter may give an approval that is due, but not end a hold or a pause. */
export function promoterRole({ steps, step, awaits_approval, paused_by }: Rollout): Role {
  const approval = steps[step - 1]?.approval;
  return approval === "admin" || (approval === "submitter" && awaits_approval && !paused_by) ? approval : "operator";
}
