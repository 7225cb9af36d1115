// Chooses among the coordinator's words for a deployment.

import type { Deployment, Rollout } from "../../api/types";

export function hasGatewayTraffic({ published, protocol }: Deployment): boolean {
  return !published && protocol !== "none";
}

export function hasFinding({ findings }: Deployment, level: "fail" | "warn"): boolean {
  return findings.some((it) => it.level === level);
}

export function byUrgency(deployments: Deployment[]): Deployment[] {
  const urgency = (it: Deployment) => (hasFinding(it, "fail") ? 0 : hasFinding(it, "warn") ? 1 : 2);
  return deployments.toSorted((a, b) => urgency(a) - urgency(b));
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
