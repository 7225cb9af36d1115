// A deployment's part of what `runyard usage` reports. Unlike the gateways' counters, it outlasts a restart.

import type { Deployment, RequestUsage, UsageResponse } from "../../api/types";

type UsageTotals = Omit<RequestUsage, "project" | "key" | "deployment" | "adapter">;

/** Adds up the deployment's keys and adapters. Undefined if the cluster records no requests yet. */
export function usageOf(usage: UsageResponse | undefined, { project, name }: Deployment): UsageTotals | undefined {
  const items = usage?.requests?.items.filter((it) => it.project === project && it.deployment === name);
  if (!items) return undefined;
  const sum = (field: keyof UsageTotals) => items.reduce((total, it) => total + it[field], 0);
  return { requests: sum("requests"), prompt_tokens: sum("prompt_tokens"), completion_tokens: sum("completion_tokens"), uncounted_answers: sum("uncounted_answers") };
}
