// Chooses and orders what the home page shows as live.

import type { Alias, Deployment, Model, Release } from "../../api/types";
import { plural } from "../../format";
import { revisionToUndo, servingRevision } from "../deployments/rollout";
import { hasFinding } from "../deployments/status";

/** Returns text such as `churn: down`; empty unless the coordinator has found a failure. */
export function describeProblems(deployments: Deployment[]): string {
  const [first, ...others] = deployments.filter((it) => hasFinding(it, "fail"));
  if (!first) return "";
  const more = others.length > 0 ? `, and ${plural(others.length, "other has a problem", "others have problems")}` : "";
  return `${first.name}: ${first.status.replace("_", " ")}${more}`;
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
