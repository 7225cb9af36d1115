import { rpc, type Deployment, type Revision } from "../../api";
import { ActionButton } from "../../components";
import { revisionToUndo } from "./rollout";

function describe({ number, model, model_version, input_models, commit }: Revision): string {
  const models = [`${model}@${model_version}`, ...Object.values(input_models)].join(" + ");
  return `revision ${number} (${models}${commit && `, commit ${commit.slice(0, 8)}`})`;
}

/** Rolls back to the revision `to`, or else to the one that `runyard rollback` would choose. */
export function RollbackButton({ deployment, to }: { deployment: Deployment; to?: Revision }) {
  const { name, rolling_back_from: leaving } = deployment;
  if (leaving && !to) return <UndoRollbackButton name={name} leaving={leaving} />;
  const preview = (to ?? deployment).rollback;
  const from = revisionToUndo(deployment);
  const target = deployment.revisions.find((it) => it.number === preview?.revision);
  if (!preview || !from || !target || target.number === leaving) return null;

  const { restarts, needs_reason, marked_models: marked } = preview;
  const takeover = restarts ? `The replicas of ${describe(target)} are started again, and take over when they are ready.` : `All traffic returns to ${describe(target)} at once.`;
  const effect = deployment.published ? `The publish command of ${describe(target)} runs again. It is live once that succeeds.` : takeover;
  return (
    <ActionButton
      // An open dialog closes if the gateway rolls back first. Confirming it would go back one revision further.
      key={`${from.number} ${target.number}`}
      label={to ? "Roll back to this" : "Roll back"}
      title={`Roll back revision ${from.number} of ${name}?`}
      kind={to ? undefined : "danger"}
      role="operator"
      reason={needs_reason ? "required" : "optional"}
      cli={(reason) => ["rollback", name, ...(to ? ["--to", String(to.number)] : []), ...(reason ? [`--reason=${reason}`] : [])]}
      perform={(reason) => rpc("Models/Rollback", { deployment: name, to_revision: to?.number ?? 0, reason })}
    >
      {effect}
      {marked.length > 0 && ` ${marked.join(", ")} ${marked.length > 1 ? "are" : "is"} marked as rolled back. Other deployments keep serving what they serve.`}
      {needs_reason && ` ${target.model}@${target.model_version} was rolled back earlier. Your reason allows it again.`}
      {deployment.pins.length === 0 && <p>If no pin appears afterwards, press Pin, or a commit or new data can undo the rollback.</p>}
    </ActionButton>
  );
}

/** Undoes a rollback whose target is still starting. */
function UndoRollbackButton({ name, leaving }: { name: string; leaving: number }) {
  return (
    <ActionButton
      label="Undo rollback"
      title={`Undo the rollback of ${name}?`}
      role="operator"
      reason="required"
      cli={(reason) => ["rollback", name, "--to", String(leaving), ...(reason ? [`--reason=${reason}`] : [])]}
      perform={(reason) => rpc("Models/Rollback", { deployment: name, to_revision: leaving, reason })}
    >
      The release of revision {leaving} stays in service, and is no longer kept out. Its replacement, which is starting, is stopped.
    </ActionButton>
  );
}
