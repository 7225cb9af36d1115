// One deployment: its present state, and its history in tabs.

import { useRpc, type Deployment } from "../../api";
import { CopyButton, Findings, Loaded, Notice, Page, Tabs } from "../../components";
import { links, useRoute } from "../../router";
import { Releases } from "../models/Releases";
import { RunLink, SLOW_POLL, SubjectHistory } from "../models/shared";
import { CaptureCard } from "./CaptureCard";
import { LiveCards } from "./LiveCards";
import { DeploymentBadges } from "./parts";
import { PinButton, Pins } from "./Pins";
import { QueuedReplica } from "./QueuedReplica";
import { RELEASES_LOADED, ReleaseTrendCard } from "./ReleaseTrend";
import { ReplayCard } from "./ReplayCard";
import { Revisions } from "./Revisions";
import { RevisionStats } from "./RevisionStats";
import { RollbackButton } from "./Rollback";
import { servingRevision } from "./rollout";
import { RolloutCard } from "./RolloutCard";
import { StartingReplica } from "./StartingReplica";
import { hasGatewayTraffic } from "./status";
import { chosenTab, TABS } from "./tabs";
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
      badge={deployment && <DeploymentBadges deployment={deployment} />}
      subtitle={deployment && <Subtitle deployment={deployment} />}
      cli={["deploy", "get", name]}
      actions={deployment && <><PinButton name={deployment.name} pins={deployment.pins} /><RollbackButton deployment={deployment} /></>}
    >
      <Loaded query={query}>
        {(shown) => (
          <>
            <Findings findings={shown.findings} />
            <Pins pins={shown.pins} />
            <WaitingReleaseNotice deployment={shown} />
            <RolloutCard deployment={shown} />
            <QueuedReplica deployment={shown} />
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
      {waiting?.map(({ run }) => <Notice key={run} tone="busy">The release of <RunLink run={run} /> waits for approval.</Notice>)}
      {serving ? <RevisionStats deployment={deployment} revision={serving} /> : <Notice tone="idle">No revision is live.</Notice>}
      {serving?.unproven && hasGatewayTraffic(deployment) && deployment.rollback && (
        <p class="muted">Revision {serving.number} has answered few requests so far, so any alarm rolls it back.</p>
      )}
      <ReleaseTrendCard releases={releases} scores={deployment.metrics} />
      {hasGatewayTraffic(deployment) && <TrafficCharts deployment={deployment} updatedMs={updatedMs} />}
      {deployment.live && <LiveCards report={deployment.live} />}
      <CaptureCard deployment={deployment} />
    </>
  );
}
