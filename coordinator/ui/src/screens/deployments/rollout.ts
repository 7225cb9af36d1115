// What a deployment's revisions mean for a rollback.

import type { Deployment, Revision, WaitingRelease } from "../../api/types";

export function isRolling({ state }: Revision): boolean {
  return state === "starting" || state === "canary";
}

export function servingRevision({ revisions, serving_revision }: Deployment): Revision | undefined {
  return revisions.find((it) => it.number === serving_revision);
}

/** Returns the revision that a rollback takes out of service. */
export function revisionToUndo(deployment: Deployment): Revision | undefined {
  return deployment.revisions.findLast(isRolling) ?? servingRevision(deployment);
}

/** Returns the revisions that can be named in a rollback, newest first. A rollout can return only to a running one, and nothing to what it restarts. */
export function rollbackTargets(deployment: Deployment): Revision[] {
  const from = revisionToUndo(deployment);
  if (!from || deployment.rolling_back_from) return [];
  const states = isRolling(from) ? ["serving", "warm"] : ["warm", "retired"];
  const original = (it: Revision) => it.restarts || it.number;
  return deployment.revisions.filter((it) => it.number < from.number && states.includes(it.state) && original(it) !== original(from)).reverse();
}

/** Returns the running revision that takes over if none is named. Without one, the coordinator restarts an earlier revision. */
export function defaultTarget(deployment: Deployment): Revision | undefined {
  const targets = rollbackTargets(deployment);
  return targets.find((it) => it.state === "serving") ?? targets.find((it) => it.state === "warm");
}

/** Returns the models that a rollback from `from` to `target` marks as rolled back: its own, and those of the releases that it skips. */
export function modelsToMark({ revisions }: Deployment, from: Revision, target: Revision | undefined): string[] {
  const isSkipped = ({ number, state, restarts }: Revision) =>
    target && number > target.number && number < from.number && (state === "serving" || (!restarts && ["warm", "retired"].includes(state)));
  const marked = [...revisions.filter(isSkipped), from].filter((it) => it.model_root !== target?.model_root);
  return [...new Set(marked.map((it) => `${it.model}@${it.model_version}`))];
}

/** Returns the waiting release, except during a rollout: the same request would promote that rollout instead. */
export function approvableRelease({ rollout, waiting_release }: Deployment): WaitingRelease | undefined {
  return rollout ? undefined : waiting_release;
}
