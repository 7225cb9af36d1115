// A moved alias that a deployment follows only after an approval.

import { rpc, type Deployment, type WaitingRelease } from "../../api";
import { ActionButton, Message, Notice } from "../../components";
import type { Role } from "../../session";
import { approvableRelease } from "./rollout";
import { withoutCommand } from "./status";

export function WaitingReleaseNotice({ deployment }: { deployment: Deployment }) {
  const release = approvableRelease(deployment);
  if (!release) return null;

  return (
    <Notice>
      <div class="row">
        <p class="grow"><Message text={withoutCommand(release)} /></p>
        <ApproveReleaseButton deployment={deployment} release={release} />
      </div>
    </Notice>
  );
}

export function ApproveReleaseButton({ deployment: { name, model }, release }: { deployment: Deployment; release: WaitingRelease }) {
  return (
    <ActionButton
      // An open dialog closes if the alias moves again.
      key={release.model_version}
      label="Approve release"
      title={`Approve ${model}@${release.model_version} for ${name}?`}
      role={release.role as Role}
      kind="primary"
      reason="required"
      cli={(reason) => ["deploy", "promote", name, `--model-version=${release.model_version}`, `--reason=${reason || "TEXT"}`]}
      perform={(reason) => rpc("Models/ControlRollout", { deployment: name, action: "promote", model_version: release.model_version, reason })}
    >
      Its rollout starts. Your name and reason are recorded.
    </ActionButton>
  );
}
