// A deployment's part of what `runyard usage` reports. Unlike the gateways' counters, it outlasts a restart.

import type { Deployment, RequestUsage, Revision, UsageResponse } from "../../api/types";
import { total } from "./outcomes";

type UsageTotals = Omit<RequestUsage, "project" | "key" | "deployment" | "adapter">;

const DAY_MS = 86_400_000;

/** Returns the start of the default period of `runyard usage`: the UTC day of 30 days ago. */
export function usageStart(nowMs: number): number {
  return (Math.floor(nowMs / DAY_MS) - 30) * DAY_MS;
}

/** Adds up the deployment's keys and adapters. Undefined if the cluster records no requests yet. */
export function usageOf(usage: UsageResponse | undefined, { project, name }: Deployment): UsageTotals | undefined {
  const items = usage?.requests?.items.filter((it) => it.project === project && it.deployment === name);
  if (!items) return undefined;
  const sum = (field: keyof UsageTotals) => items.reduce((all, it) => all + it[field], 0);
  return { requests: sum("requests"), prompt_tokens: sum("prompt_tokens"), completion_tokens: sum("completion_tokens"), uncounted_answers: sum("uncounted_answers") };
}

/** Returns false while the report lacks the first requests, which the revision's counters show sooner. */
export function includesTraffic(usage: Pick<UsageTotals, "requests">, { outcomes }: Pick<Revision, "outcomes">): boolean {
  return usage.requests > 0 || total(outcomes) === 0;
}
