// Finds the parts of a deployment that its actions apply to.

import type { Deployment, Revision, WaitingRelease } from "../../api/types";

export function servingRevision({ revisions, serving_revision }: Deployment): Revision | undefined {
  return revisions.find((it) => it.number === serving_revision);
}

/** Returns the revision that a rollback takes out of service. */
export function revisionToUndo(deployment: Deployment): Revision | undefined {
  return deployment.revisions.find((it) => it.number === deployment.rollout?.revision) ?? servingRevision(deployment);
}

/** Returns the waiting release, except during a rollout: the same request would promote that rollout instead. */
export function approvableRelease({ rollout, waiting_release }: Deployment): WaitingRelease | undefined {
  return rollout ? undefined : waiting_release;
}
