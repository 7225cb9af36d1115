// The requests of the home page.

import { rpc, type Deployment, type Model, type Run } from "../../api";
import { gateChangeCandidates } from "./decisions";

const RECENT_RUNS = 30;
const PULL_REQUEST_RUNS = 100;

export interface ProjectOverview {
  deployments: Deployment[];
  models: Model[];
  /** Newest first. */
  active: Run[];
}

async function loadActiveRuns(signal: AbortSignal): Promise<Run[]> {
  const runs: Run[] = [];
  let page_token = "";
  do {
    const page = await rpc("Runs/List", { page_token }, signal);
    runs.push(...page.items);
    page_token = page.next_page_token;
  } while (page_token);
  return runs;
}

/** Reads only the replicated state, so it works when searching runs does not. */
export async function loadOverview(signal: AbortSignal): Promise<ProjectOverview> {
  const [deployments, models, active] = await Promise.all([rpc("Models/ListDeployments", {}, signal), rpc("Models/ListModels", {}, signal), loadActiveRuns(signal)]);
  return { deployments: deployments.items, models: models.items, active };
}

async function searchRuns(filter: string, limit: number, signal: AbortSignal): Promise<Run[]> {
  return (await rpc("Experiments/SearchRuns", { filter, limit }, signal)).items.flatMap((it) => it.run ?? []);
}

export async function loadFinishedRuns(signal: AbortSignal): Promise<Run[]> {
  const runs = await searchRuns("state != running and state != queued", RECENT_RUNS, signal);
  return runs.sort((a, b) => b.ended_ms - a.ended_ms);
}

/** The UIDs of finished runs that need no approval, so that each is requested once. */
const settled = new Set<string>();

/** Loads the runs whose changes to gates wait for approval. A list does not say which do. */
export async function loadGateChanges(signal: AbortSignal): Promise<Run[]> {
  const waiting: Run[] = [];
  for (const { name, uid } of gateChangeCandidates(await searchRuns("trigger = pull_request", PULL_REQUEST_RUNS, signal))) {
    if (settled.has(uid)) continue;
    const run = await rpc("Runs/Get", { run: name }, signal);
    if (run.trigger?.awaits_gate_approval) waiting.push(run);
    else if (run.ended_ms > 0) settled.add(uid);
  }
  return waiting;
}
