// The deployments and champions, each with its health, its metric and its buttons.

import type { ComponentChildren } from "preact";
import { rpc, useQuery, useRpc, type Alias, type Deployment, type Model, type Release, type ReleaseMetric } from "../../api";
import { ActionButton, Age, Chip, Findings, Message, Notice } from "../../components";
import { formatCount } from "../../format";
import { links } from "../../router";
import { lastDayTotals } from "../deployments/lastDay";
import { DeploymentBadges, Percentile, readyReplicas, ServedModels, SuccessRate, TrafficSplit, Unknown } from "../deployments/parts";
import { PinButton, Pins } from "../deployments/Pins";
import { QueuedReplica } from "../deployments/QueuedReplica";
import { formatScore, RELEASES_LOADED, TrendPlot } from "../deployments/ReleaseTrend";
import { RollbackButton } from "../deployments/Rollback";
import { servingRevision } from "../deployments/rollout";
import { byUrgency, hasGatewayTraffic } from "../deployments/status";
import { releaseTrends } from "../deployments/trend";
import { isHeld } from "./decisions";
import { Section } from "./Section";

const ITEMS_SHOWN = 8;
/** Each item makes requests of its own, which cluster events must not multiply. */
const ONCE_A_MINUTE = { isSettled: () => true };

export function Live({ deployments, models }: { deployments: Deployment[]; models: Model[] }) {
  const champions = models.flatMap((model) => model.aliases.filter((it) => it.live_undeployed).map((alias) => ({ model, alias })));
  champions.sort((a, b) => b.alias.moved_ms - a.alias.moved_ms);
  const items = [
    ...byUrgency(deployments).map((it) => <DeploymentItem key={it.name} deployment={it} />),
    ...champions.map(({ model, alias }) => <ChampionItem key={`${model.name}@${alias.name}`} model={model} alias={alias} />),
  ];
  const empty = <>Nothing is live yet. A stage with <code>gate:</code> promotes a model to champion, and one with <code>deploy:</code> serves it.</>;
  return <Section title="Live" class="home-live" items={items} limit={ITEMS_SHOWN} empty={empty} />;
}

function DeploymentItem({ deployment }: { deployment: Deployment }) {
  const { name, pins, published, rollout, capture } = deployment;
  const serving = servingRevision(deployment);
  const rolling = deployment.revisions.find((it) => it.number === rollout?.revision);
  return (
    <li>
      <div class="live-head">
        <h3><a href={links.deployment(name)}>{name}</a><DeploymentBadges deployment={deployment} /></h3>
        <p class="muted live-model">
          {serving ? <><ServedModels revision={serving} /> · created <Age ms={serving.created_ms} />{!published && ` · ${readyReplicas(serving)} replicas ready`}</> : "No revision is live"}
        </p>
        <div class="row"><PinButton name={name} pins={pins} /><RollbackButton deployment={deployment} /></div>
      </div>
      <Findings findings={deployment.findings} />
      <QueuedReplica deployment={deployment} />
      {serving && (
        <div class="live-figures">
          <DeploymentMetric deployment={deployment} />
          {hasGatewayTraffic(deployment) && <LastDay deployment={deployment} />}
        </div>
      )}
      {rollout && serving && hasGatewayTraffic(deployment) && <TrafficSplit deployment={deployment} />}
      {rollout && !isHeld(rollout) && <Notice tone="busy">{rolling && <><ServedModels revision={rolling} />: </>}<Message text={rollout.status} /></Notice>}
      {capture?.problem && <Notice><Message text={capture.problem} /></Notice>}
      <Pins pins={pins} />
    </li>
  );
}

function ChampionItem({ model, alias }: { model: Model; alias: Alias }) {
  const releases = useReleases("model", model.name, alias.revision, alias.name);
  const scores = model.versions.find((it) => it.version === alias.version)?.metrics ?? [];
  const name = `${model.name}@${alias.name}`;
  const pins = model.pins.filter((it) => it.name === name || it.name === "");
  return (
    <li>
      <div class="live-head">
        <h3><a href={links.model(model.name, { alias: alias.name })}>{model.name}</a><Chip title="No deployment follows this alias">{alias.name}</Chip></h3>
        <p class="muted live-model"><a href={links.model(model.name, { version: alias.version })}>{model.name}@{alias.version}</a> · <Age ms={alias.moved_ms} /></p>
        <div class="row">
          <PinButton name={name} pins={pins} />
          {alias.rollback_version > 0 && (
            <ActionButton
              // An open dialog closes if the alias moves. Confirming it would roll back another version.
              key={alias.revision}
              label="Roll back"
              title={`Roll ${name} back from version ${alias.version}?`}
              kind="danger"
              role="operator"
              reason="optional"
              cli={(reason) => ["rollback", name, ...(reason ? [`--reason=${reason}`] : [])]}
              perform={(reason) => rpc("Models/RollbackModel", { name, reason })}
            >
              The alias returns to version {alias.rollback_version}, and is pinned. Version {alias.version} is marked as rolled back.
            </ActionButton>
          )}
        </div>
      </div>
      <div class="live-figures"><GateMetric releases={releases} scores={scores} /></div>
      <Pins pins={pins} />
    </li>
  );
}

function Figure({ name, title = name, children }: { name: string; title?: string; children: ComponentChildren }) {
  return <dl><dt class="truncate" title={title}>{name}</dt><dd>{children}</dd></dl>;
}

/** Loads the newest releases. A new `revision` loads them again at once. */
function useReleases(kind: "model" | "deployment", name: string, revision: number, alias?: string): Release[] {
  const load = async (signal: AbortSignal) => {
    const { items } = await rpc("Models/ListReleases", { kind, name, limit: RELEASES_LOADED }, signal);
    return items.filter((it) => !alias || it.alias === alias);
  };
  const { data = [] } = useQuery(["live-releases", kind, name, alias, revision], load, { isSettled: (items) => items.every((it) => it.state !== "pending") });
  return data;
}

function DeploymentMetric({ deployment: { name, serving_revision, metrics } }: { deployment: Deployment }) {
  return <GateMetric releases={useReleases("deployment", name, serving_revision)} scores={metrics} />;
}

/** Shows the first of `scores`, and its trend. */
function GateMetric({ releases, scores }: { releases: Release[]; scores: ReleaseMetric[] }) {
  const [trend] = releaseTrends(releases, scores);
  if (!trend) return null;

  return (
    <div class="live-metric">
      <Figure name={`${trend.check} at gate`}>{formatScore(trend)}</Figure>
      {trend.points.length > 1 && <TrendPlot trend={trend} size="spark" />}
    </div>
  );
}

/** Counts the requests of all revisions, but rates only the live one, whose health is the question. */
function LastDay({ deployment: { name, health, serving_revision } }: { deployment: Deployment }) {
  const { data, error } = useRpc("Models/GetDeploymentTraffic", { name }, ONCE_A_MINUTE);
  const totals = data && lastDayTotals(data, serving_revision);
  const title = `Of revision ${serving_revision}, in the last 24 hours`;
  return (
    <>
      <Figure name="Requests, 24 h">{data ? formatCount(lastDayTotals(data).requests) : <Unknown why={error?.message ?? "Loading"} />}</Figure>
      {totals && totals.requests > 0 && (
        <>
          <Figure name="Succeeded" title={title}><SuccessRate revision={totals} health={health} /></Figure>
          <Figure name="p95 first byte" title={title}><Percentile revision={totals} percent={95} /></Figure>
        </>
      )}
    </>
  );
}
