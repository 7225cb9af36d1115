// Chooses among the coordinator's words for a deployment's condition.

import type { Deployment, Revision, Rollout } from "../../api/types";
import { failedRollouts } from "./rollout";

const FAILURES_SHOWN = 3;

export function hasGatewayTraffic({ published, protocol }: Deployment): boolean {
  return !published && protocol !== "none";
}

export function isUnhealthy({ health }: Deployment): boolean {
  return Boolean(health) && !["healthy", "asleep", "waiting"].includes(health);
}

function rolloutProblem({ number, failure }: Revision): string {
  return `Revision ${number} ${failure}`;
}

/** Says why the newest rollouts are not live. It leaves out a reason that a pin or a newer revision gives. */
export function describeFailedRollouts(deployment: Deployment): string[] {
  return failedRollouts(deployment)
    .filter(({ reason }, at, all) => all.findIndex((it) => it.reason === reason) === at)
    .filter(({ reason }) => !reason || !deployment.pins.some((it) => it.from_rollback && it.message.includes(reason)))
    .slice(0, FAILURES_SHOWN)
    .map((it) => [rolloutProblem(it), it.reason].filter(Boolean).join(": "));
}

/** Returns a few words on what the badge does not say. */
export function mainConcern(deployment: Deployment): string {
  return [...deployment.status_notes.map(capitalized), ...failedRollouts(deployment).slice(0, 1).map(rolloutProblem)].join(". ");
}

/** Removes the command that ends a status, for places where a button does the same. */
export function withoutCommand({ status, command }: { status: string; command: string }): string {
  const ending = `: \`${command}\``;
  return status.endsWith(ending) ? status.slice(0, -ending.length) : status;
}

export function rolloutStatus(rollout: Rollout): string {
  return capitalized(withoutCommand(rollout));
}

function capitalized(text: string): string {
  return text.charAt(0).toUpperCase() + text.slice(1);
}
