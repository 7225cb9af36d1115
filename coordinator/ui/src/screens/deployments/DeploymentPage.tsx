// One deployment: its present state, and its history in tabs.

import { useRpc, type Deployment, type Revision } from "../../api";
import { Age, CopyButton, Loaded, Notice, Page, StateBadge, Stats, Tabs } from "../../components";
import { plural } from "../../format";
import { links, useRoute } from "../../router";
import { Releases } from "../models/Releases";
import { RunLink, ShortHash, SLOW_POLL, SubjectHistory } from "../models/shared";
import { CaptureCard } from "./CaptureCard";
import { HealthNotices, ReleaseNotices } from "./Concerns";
import { LiveCards } from "./LiveCards";
import { describeFailures, total } from "./outcomes";
import { Percentile, readyReplicas, RequestCount, ServedModels, SuccessRate } from "./parts";
import { PinButton } from "./Pins";
import { RELEASES_LOADED, ReleaseTrendCard } from "./ReleaseTrend";
import { ReplayCard } from "./ReplayCard";
import { Revisions } from "./Revisions";
import { RollbackButton } from "./Rollback";
import { canRollBack, servingRevision } from "./rollout";
import { RolloutCard } from "./RolloutCard";
import { StartingReplica } from "./StartingReplica";
import { hasGatewayTraffic } from "./status";
import { chosenTab, TABS } from "./tabs";
import { formatTokens } from "./tokens";
import { TrafficCharts } from "./TrafficCharts";
import { WaitingReleaseNotice } from "./WaitingRelease";
import { FeedbackCard, WatchSignals } from "./Watch";

export function DeploymentPage({ name }: { name: string }) {
  const query = useRpc("Models/GetDeployment", { name }, { intervalMs: 2000 });
  const deployment = query.data;
  const tab = chosenTab(useRoute().params);
  return (
    <Page
      title={name}
      crumbs={[{ label: "Deployments", href: links.deployment() }]}
      badge={deployment && <StateBadge state={deployment.status} />}
      subtitle={deployment && <Subtitle deployment={deployment} />}
      cli={["deploy", "get", name]}
      actions={deployment && <><PinButton name={deployment.name} pins={deployment.pins} />{canRollBack(deployment) && <RollbackButton deployment={deployment} />}</>}
    >
      <Loaded query={query}>
        {(shown) => (
          <>
            <HealthNotices deployment={shown} />
            <WaitingReleaseNotice deployment={shown} />
            <RolloutCard deployment={shown} />
            <StartingReplica deployment={shown} />
            <Tabs tabs={TABS.map((it) => ({ ...it, href: links.deployment(name, { tab: it.id }) }))} current={tab} />
            {tab === "" && <Overview deployment={shown} updatedMs={query.updatedMs} />}
            {tab === "releases" && <Releases kind="deployment" name={name} />}
            {tab === "revisions" && <><Revisions deployment={shown} /><WatchSignals deployment={shown} /><FeedbackCard deployment={shown} /><ReplayCard deployment={shown} /></>}
            {tab === "events" && <SubjectHistory subject={name} kinds={/^(release|revision|rollout|deployment)\./} />}
          </>
        )}
      </Loaded>
    </Page>
  );
}

function Subtitle({ deployment }: { deployment: Deployment }) {
  const { model, alias, addresses } = deployment;
  return (
    <div class="row deployment-subtitle">
      {alias && <span>Follows <a href={links.model(model, { alias })}>{model}@{alias}</a></span>}
      {hasGatewayTraffic(deployment) && (addresses.length === 0
        ? <span class="warn">No node runs a gateway, so this deployment has no address.</span>
        : addresses.map((it) => <span key={it} class="short-hash"><code>{it}</code><CopyButton text={it} label="Copy the address" /></span>))}
      {deployment.key_requirement && <span>API key: {deployment.key_requirement}</span>}
    </div>
  );
}

function Overview({ deployment, updatedMs }: { deployment: Deployment; updatedMs: number }) {
  const serving = servingRevision(deployment);
  const releases = useRpc("Models/ListReleases", { kind: "deployment", name: deployment.name, limit: RELEASES_LOADED }, SLOW_POLL);
  const rollingRun = deployment.revisions.find((it) => it.number === deployment.rollout?.revision)?.run;
  const waiting = releases.data?.items.filter(({ state, run }) => state === "waiting" && run && run !== rollingRun);
  return (
    <>
      <ReleaseNotices deployment={deployment} />
      {waiting?.map(({ run }) => <Notice key={run} tone="busy">The release of <RunLink run={run} /> waits for approval.</Notice>)}
      {serving ? <ServingStats deployment={deployment} serving={serving} /> : <Notice tone="idle">No revision is live.</Notice>}
      {serving?.unproven && hasGatewayTraffic(deployment) && canRollBack(deployment, serving) && (
        <p class="muted">Revision {serving.number} has answered few requests so far, so any alarm rolls it back.</p>
      )}
      <ReleaseTrendCard releases={releases} />
      {hasGatewayTraffic(deployment) && <TrafficCharts deployment={deployment} updatedMs={updatedMs} />}
      {deployment.live && <LiveCards report={deployment.live} />}
      <CaptureCard deployment={deployment} />
    </>
  );
}

function ServingStats({ deployment, serving }: { deployment: Deployment; serving: Revision }) {
  const { published, health } = deployment;
  const { autoscaling, tokens, run, commit, errors, replicas_to_restart } = serving;
  const git = useRpc("Runs/Get", run && commit ? { run } : null, { intervalMs: 0 }).data?.git;
  const hasTraffic = hasGatewayTraffic(deployment);
  const isStreamed = tokens && total(tokens.first_token_ms) > 0;
  const scaling = replicas_to_restart > 0 ? `${replicas_to_restart} still to restart` : autoscaling && `scales from ${autoscaling.min} to ${autoscaling.max}`;
  // Gateways of release 0.2.0 report only errors.
  const failures = describeFailures(serving.outcomes) || (errors > 0 && plural(errors, "error"));
  return (
    <Stats
      items={[
        ["Live model", <ServedModels revision={serving} />, <>revision {serving.number}, created <Age ms={serving.created_ms} /></>],
        ["Released by", run && <RunLink run={run} />, commit && <>commit <ShortHash hash={commit} />{git?.dirty && " with uncommitted changes"}</>],
        ["Replicas ready", !published && <span class={health === "down" && !serving.replicas.some((it) => it.ready) ? "bad" : undefined}>{readyReplicas(serving)}</span>, scaling],
        ["Requests", hasTraffic && <RequestCount revision={serving} />, "to this revision"],
        ["Succeeded", hasTraffic && <SuccessRate revision={serving} health={health} />, failures],
        ["p95 latency", hasTraffic && <Percentile revision={isStreamed ? { latency_ms: tokens.first_token_ms } : serving} percent={95} />, isStreamed ? "to a stream's first token" : "to the first byte"],
        ["Tokens generated", tokens && formatTokens(tokens.completion_tokens, tokens), tokens && `${formatTokens(tokens.prompt_tokens, tokens)} in prompts`],
      ]}
    />
  );
}
