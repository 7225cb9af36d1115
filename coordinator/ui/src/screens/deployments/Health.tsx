// A deployment's health, as the leader observes it.

import type { Deployment } from "../../api";
import { Notice } from "../../components";

function isUnhealthy({ health }: Deployment): boolean {
  return Boolean(health) && health !== "healthy";
}

/** Returns what a badge says. An unhealthy deployment gets no tick. */
export function shownState(deployment: Deployment): string {
  return isUnhealthy(deployment) ? deployment.health : deployment.state;
}

export function HealthNotice({ deployment }: { deployment: Deployment }) {
  const { name, health, health_reason } = deployment;
  return isUnhealthy(deployment) ? <Notice tone={health === "down" ? "bad" : "warn"}>{name} is {health}: {health_reason}</Notice> : null;
}
