// Sums up what is live.

import type { Deployment } from "../../api/types";
import { plural } from "../../format";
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
