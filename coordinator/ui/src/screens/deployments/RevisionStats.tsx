// The headline figures of the live revision, or of the one that is rolling out.

import { useRpc, type Deployment, type Revision } from "../../api";
import { Age, Stats } from "../../components";
import { formatCount, formatTime, plural } from "../../format";
import { RunLink, ShortHash } from "../models/shared";
import { describeFailures, total } from "./outcomes";
import { Percentile, readyReplicas, RequestCount, ServedModels, SuccessRate } from "./parts";
import { hasGatewayTraffic } from "./status";
import { formatTokens } from "./tokens";
import { includesTraffic, usageOf, usageStart } from "./usage";

export function useUsage(isNeeded = true) {
  return useRpc("Fleet/GetUsage", isNeeded ? { since_ms: usageStart(Date.now()) } : null, { intervalMs: 10_000 }).data;
}

export function RevisionStats({ deployment, revision }: { deployment: Deployment; revision: Revision }) {
  const { published, health } = deployment;
  const { number, restarts, autoscaling, tokens, run, commit, errors, replicas_to_restart } = revision;
  const isLive = number === deployment.serving_revision;
  const hasTraffic = hasGatewayTraffic(deployment);
  const git = useRpc("Runs/Get", run && commit ? { run } : null, { intervalMs: 0 }).data?.git;
  const data = useUsage(isLive && hasTraffic);
  const usage = usageOf(data, deployment);
  const hasTokens = usage && usage.prompt_tokens + usage.completion_tokens + usage.uncounted_answers > 0;
  const isStreamed = tokens && total(tokens.first_token_ms) > 0;
  const scaling = replicas_to_restart > 0 ? `${replicas_to_restart} still to restart` : autoscaling && `scales from ${autoscaling.min} to ${autoscaling.max}`;
  // Gateways of release 0.2.0 report only errors.
  const failures = describeFailures(revision.outcomes) || (errors > 0 && plural(errors, "error"));
  return (
    <Stats
      items={[
        [isLive ? "Live model" : "New model", <ServedModels revision={revision} />, <>revision {number}{restarts > 0 && ` (restart of ${restarts})`}, created <Age ms={revision.created_ms} /></>],
        ["Released by", run && <RunLink run={run} />, commit && <>commit <ShortHash hash={commit} />{git?.dirty && " with uncommitted changes"}</>],
        ["Replicas ready", !published && <span class={health === "down" && !revision.replicas.some((it) => it.ready) ? "bad" : undefined}>{readyReplicas(revision)}</span>, scaling],
        data && usage && includesTraffic(usage, revision)
          ? ["Requests", formatCount(usage.requests), `to all revisions, since ${formatTime(data.requests?.complete_since_ms ?? data.since_ms)}`]
          : ["Requests", hasTraffic && <RequestCount revision={revision} />, "to this revision"],
        ["Succeeded", hasTraffic && <SuccessRate revision={revision} health={health} />, failures],
        ["p95 latency", hasTraffic && <Percentile revision={isStreamed ? { latency_ms: tokens.first_token_ms } : revision} percent={95} />, `to the first ${isStreamed ? "token" : "byte"}, with any wait for a replica`],
        ["Tokens generated", hasTokens && formatTokens(usage.completion_tokens, usage), usage && `${formatTokens(usage.prompt_tokens, usage)} in prompts`],
      ]}
    />
  );
}
