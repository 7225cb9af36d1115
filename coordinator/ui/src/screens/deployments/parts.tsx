// Figures of a revision that several tables show.

import type { Deployment, Revision } from "../../api";
import { Chip, StateBadge } from "../../components";
import { formatCount, formatPercent, plural } from "../../format";
import { links } from "../../router";
import { seriesColor } from "../../theme";
import { bucketLabel, latencyBuckets, percentileBucket } from "./latency";
import { failedRatio, successLabel, total } from "./outcomes";

/** The palette's colours that suggest no verdict, as red and green do, in an order in which neighbours contrast. */
const COLORS = [0, 1, 4, 6];

export function revisionColor(number: number): string {
  return seriesColor(COLORS[(number - 1) % COLORS.length] ?? 0);
}

export function DeploymentBadges({ deployment: { status, tier } }: { deployment: Deployment }) {
  return <><StateBadge state={status} />{tier === "staging" && <> <Chip>staging</Chip></>}</>;
}

export function ModelLink({ revision: { model, model_version } }: { revision: Revision }) {
  return <a href={links.model(model, { version: model_version })}>{model}@{model_version}</a>;
}

/** The revision's model, and those among its inputs, such as adapters. */
export function ServedModels({ revision }: { revision: Revision }) {
  const inputs = Object.entries(revision.input_models).map(([input, reference]) => {
    const [model, version] = reference.split("@");
    return <span key={input}> + <a href={links.model(model, { version })} title={`Input ${input}`}>{reference}</a></span>;
  });
  return <><ModelLink revision={revision} />{inputs}</>;
}

export function Unknown({ why }: { why: string }) {
  return <span class="muted" title={why}>–</span>;
}

/** Adds the requests that no replica could take. */
function requestCounts({ requests, errors, outcomes }: Revision): { requests: number; errors: number } {
  const unavailable = outcomes.unavailable ?? 0;
  return { requests: requests + unavailable, errors: errors + unavailable };
}

/** Shows what the gateways have counted since they started, or else the last stored count. */
export function RequestCount({ revision: { requests, outcomes } }: { revision: Revision }) {
  const counted = total(outcomes);
  return counted === 0 && requests > 0 ? <span title="The last stored count">≥ {formatCount(requests)}</span> : <>{formatCount(counted)}</>;
}

export function ErrorRate({ revision }: { revision: Revision }) {
  const { requests, errors } = requestCounts(revision);
  if (requests === 0) return <Unknown why="No requests were counted" />;
  const ratio = errors / requests;
  return <span class={ratio >= 0.01 ? "bad" : undefined}>{errors > 0 && ratio < 0.0001 ? "< 0.01%" : formatPercent(ratio, 2)}</span>;
}

export function SuccessRate({ revision: { outcomes }, health }: { revision: Pick<Revision, "outcomes">; health: string }) {
  // A good rate from before an outage would mislead.
  const isFailing = failedRatio(outcomes) >= 0.05;
  if (health === "down" && !isFailing) return <Unknown why="The deployment is down" />;
  if (total(outcomes) === 0) return <Unknown why="No gateway has reported how a request ended" />;

  const counts = Object.entries(outcomes).map(([outcome, count]) => `${outcome.replaceAll("_", " ")}: ${formatCount(count)}`);
  return <span class={isFailing ? "bad" : undefined} title={counts.join(", ")}>{successLabel(outcomes)}</span>;
}

export function Percentile({ revision, percent }: { revision: Pick<Revision, "latency_ms">; percent: number }) {
  const bucket = percentileBucket(latencyBuckets(revision.latency_ms), percent);
  return bucket ? <>{bucketLabel(bucket)}</> : <Unknown why="No gateway has timed a response" />;
}

/** A small histogram. All revisions have the same buckets, so the rows of a table line up. */
export function LatencyBars({ revision }: { revision: Revision }) {
  const buckets = latencyBuckets(revision.latency_ms);
  const most = Math.max(0, ...buckets.map((it) => it.count));
  return most === 0 ? null : (
    <span class="latency-bars" role="img" aria-label="Distribution of the time to first byte" style={{ color: `var(${revisionColor(revision.number)})` }}>
      {buckets.map((it) => (
        <span key={it.upToMs} title={`${bucketLabel(it)}: ${plural(it.count, "response")}`} style={{ height: `${it.count && Math.max(12, (it.count / most) * 100)}%` }} />
      ))}
    </span>
  );
}

/** Shows how requests are divided between revisions. */
export function TrafficSplit({ deployment }: { deployment: Deployment }) {
  const active = deployment.revisions.filter((it) => it.weight_permille > 0);
  if (active.length === 0) return <span class="muted">no revision receives traffic</span>;
  return (
    <div class="traffic-split">
      {active.map(({ number, weight_permille }) => (
        <span key={number} style={{ flexGrow: weight_permille, borderColor: `var(${revisionColor(number)})` }}>
          revision {number} <b>{weight_permille / 10}%</b>
        </span>
      ))}
    </div>
  );
}

export function readyReplicas({ replicas }: Revision): string {
  return `${replicas.filter((it) => it.ready).length} of ${replicas.length}`;
}
