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

/** Returns the revisions that can be named in a rollback, newest first. A rollout can return only to a running one. */
export function rollbackTargets(deployment: Deployment): Revision[] {
  const from = revisionToUndo(deployment);
  if (!from || deployment.rolling_back_from) return [];
  const states = isRolling(from) ? ["serving", "warm"] : ["warm", "retired"];
  return deployment.revisions.filter((it) => it.number < from.number && states.includes(it.state)).reverse();
}

/** Returns the running revision that takes over if none is named. Without one, the coordinator restarts an earlier revision. */
export function defaultTarget(deployment: Deployment): Revision | undefined {
  const targets = rollbackTargets(deployment);
  return targets.find((it) => it.state === "serving") ?? targets.find((it) => it.state === "warm");
}

/** Returns the revisions that runs created after their last good one, newest first. Each failed or was rolled back. */
export function failedRollouts({ revisions }: Deployment): Revision[] {
  const ofRuns = revisions.filter((it) => it.run !== "");
  return ofRuns.slice(ofRuns.findLastIndex((it) => !it.failure) + 1).reverse();
}

export function canRollBack(deployment: Deployment, from = revisionToUndo(deployment)): boolean {
  return deployment.revisions.some((it) => from && it.number < from.number && ["serving", "warm", "retired"].includes(it.state));
}

/** Returns the waiting release, except during a rollout: the same request would promote that rollout instead. */
export function approvableRelease({ rollout, waiting_release }: Deployment): WaitingRelease | undefined {
  return rollout ? undefined : waiting_release;
}
