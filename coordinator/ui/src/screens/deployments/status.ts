// A deployment's condition in words.

import type { Deployment, Revision, Rollout } from "../../api/types";
import { failedRollouts, servingRevision } from "./rollout";

const FAILURES_SHOWN = 3;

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

function rolloutProblem({ number, state }: Revision): string {
  return `Revision ${number} ${state === "failed" ? "failed" : "was rolled back"}`;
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
  const { pins, rollout, waiting_release } = deployment;
  if (pins.length > 0) return "Pinned";
  if (rollout?.awaits_approval || waiting_release) return "Waiting for approval";
  if (rollout?.held_reason) return "Waiting for evidence";
  return failedRollouts(deployment).map(rolloutProblem)[0] ?? (servingRevision(deployment)?.unproven ? "Unproven" : "");
}

/** Removes the command that ends a status, for places where a button does the same. */
export function withoutCommand({ status, command }: { status: string; command: string }): string {
  const ending = `: \`${command}\``;
  return status.endsWith(ending) ? status.slice(0, -ending.length) : status;
}

export function rolloutStatus(rollout: Rollout): string {
  const text = withoutCommand(rollout);
  return text.charAt(0).toUpperCase() + text.slice(1);
}
