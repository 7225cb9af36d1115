// A deployment's condition in words.

import type { Deployment } from "../../api/types";
import { failedRollout, servingRevision } from "./rollout";

export function hasGatewayTraffic({ published, protocol }: Deployment): boolean {
  return !published && protocol !== "none";
}

export function isUnhealthy({ health }: Deployment): boolean {
  return Boolean(health) && health !== "healthy";
}

/** Returns what a badge says. Only the leader's observation makes a deployment healthy, and it cannot observe a published one. */
export function shownState(deployment: Deployment): string {
  const { health, state, published } = deployment;
  if (isUnhealthy(deployment)) return health;
  if (servingRevision(deployment)?.alarm) return "alarm";
  if (state !== "serving") return state;
  return published ? "published" : health || state;
}

function rolloutProblem(deployment: Deployment): string {
  const failed = failedRollout(deployment);
  return failed ? `Revision ${failed.number} ${failed.state === "failed" ? "failed" : "was rolled back"}` : "";
}

/** Says why the newest rollout is not live. Empty if it is, or if a pin's message gives that reason. */
export function describeFailedRollout(deployment: Deployment): string {
  const reason = failedRollout(deployment)?.reason;
  if (reason && deployment.pins.some((it) => it.from_rollback && it.message.includes(reason))) return "";
  return [rolloutProblem(deployment), reason].filter(Boolean).join(": ");
}

/** Returns a few words on what the badge does not say. */
export function mainConcern(deployment: Deployment): string {
  const { pins, rollout, waiting_release } = deployment;
  if (pins.length > 0) return "Pinned";
  if (rollout?.awaits_approval || waiting_release) return "Waiting for approval";
  if (rollout?.held_reason) return "Waiting for evidence";
  return rolloutProblem(deployment) || (servingRevision(deployment)?.unproven ? "Unproven" : "");
}

/** Removes the command that ends a status, for places where a button does the same. */
export function withoutCommand(status: string): string {
  return status.replace(/: `runyard [^`]*`$/, "").replace(/^revision /, "Revision ");
}
