// Chooses and orders what the home page shows as live.

import type { Alias, Deployment, Model, Release } from "../../api/types";
import { plural } from "../../format";
import { revisionToUndo, servingRevision } from "../deployments/rollout";

/** Worst first. */
const PROBLEMS = [["down", "is down"], ["failing", "has answered no request successfully"], ["alarm", "raised an alarm"], ["degraded", "is degraded"], ["failed", "failed to start"]];

function urgency(deployment: Deployment): number {
  const at = PROBLEMS.findIndex(([state]) => state === deployment.status);
  return at < 0 ? PROBLEMS.length : at;
}

export function byUrgency(deployments: Deployment[]): Deployment[] {
  return deployments.toSorted((a, b) => urgency(a) - urgency(b));
}

/** Returns text such as `churn is down`; empty without a problem. */
export function describeProblems(deployments: Deployment[]): string {
  const [worst, ...others] = byUrgency(deployments).filter((it) => urgency(it) < PROBLEMS.length);
  if (!worst) return "";
  const more = others.length > 0 ? `, and ${plural(others.length, "other has a problem", "others have problems")}` : "";
  return `${worst.name} ${PROBLEMS[urgency(worst)]?.[1]}${more}`;
}

/** Returns text such as `2 deployments healthy, 1 published`. */
export function countStates(noun: string, states: string[]): string {
  const describe = (state: string, at: number) => {
    const count = states.filter((it) => it === state).length;
    return `${at === 0 ? plural(count, noun) : count} ${state.replace("_", " ")}`;
  };
  return [...new Set(states)].map(describe).join(", ");
}

export interface Champion {
  model: Model;
  alias: Alias;
}

/** An input, such as an adapter, does not say which alias it came from, so it counts for all of its model's. */
function usesAlias(deployment: Deployment, model: string, alias: string): boolean {
  const inputs = [servingRevision(deployment), revisionToUndo(deployment)].flatMap((it) => Object.values(it?.input_models ?? {}));
  return (deployment.model === model && deployment.alias === alias) || inputs.some((it) => it.startsWith(`${model}@`));
}

/** Returns the aliases that a gate moves and no deployment follows or has as an input, most recently moved first. Moving one is its release. */
export function undeployedChampions(models: Model[], deployments: Deployment[]): Champion[] {
  return models
    .flatMap((model) => model.aliases.map((alias) => ({ model, alias })))
    .filter(({ model, alias }) => alias.protected && !alias.pending && !deployments.some((it) => usesAlias(it, model.name, alias.name)))
    .sort((a, b) => b.alias.moved_ms - a.alias.moved_ms);
}

/** Returns whether a champion was served by deployments that no longer serve it. `releases` are its alias's, newest first. */
export function isWithdrawn({ alias }: Champion, releases: Release[]): boolean {
  const own = releases.filter((it) => it.model_version === alias.version);
  return own.some((it) => it.revisions.length > 0) && own.every((it) => it.state !== "live");
}
