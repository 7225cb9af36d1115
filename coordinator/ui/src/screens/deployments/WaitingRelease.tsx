// A moved alias that a deployment follows only after an approval.

import { rpc, type Deployment } from "../../api";
import { ActionButton, Notice } from "../../components";
import type { Role } from "../../session";
import { Message } from "../run/Explanation";

export function WaitingRelease({ deployment: { name, model, rollout, waiting_release: release } }: { deployment: Deployment }) {
  // During a rollout, the same request would promote that rollout instead.
  if (!release || rollout) return null;

  return (
    <Notice>
      <div class="row">
        <p class="grow"><Message text={release.status} /></p>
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
      </div>
    </Notice>
  );
}
