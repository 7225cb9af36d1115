// The deployments of a project, and the screen of one.

import type { ComponentChildren } from "preact";
import { useRpc, type Deployment, type Revision, type UsageResponse } from "../../api";
import { Card, DataTable, EmptyState, Loaded, Message, Page, type Column } from "../../components";
import { formatCount } from "../../format";
import { links } from "../../router";
import { DeploymentPage } from "./DeploymentPage";
import { DeploymentBadges, ModelLink, Percentile, readyReplicas, SuccessRate, TrafficSplit } from "./parts";
import { useUsage } from "./RevisionStats";
import { servingRevision } from "./rollout";
import { byUrgency, hasGatewayTraffic } from "./status";
import { usageOf } from "./usage";
import "./deployments.css";

export function DeploymentsScreen({ name }: { name: string }) {
  return name ? <DeploymentPage name={name} /> : <DeploymentList />;
}

function ofServing(render: (revision: Revision, deployment: Deployment) => ComponentChildren): (deployment: Deployment) => ComponentChildren {
  return (deployment) => {
    const serving = servingRevision(deployment);
    return serving && render(serving, deployment);
  };
}

/** Shows what the badge does not say. */
function Concern({ deployment: { status_notes, findings } }: { deployment: Deployment }) {
  const lines = [status_notes.join(", "), findings.find((it) => it.level !== "note")?.text];
  return <Message text={lines.filter(Boolean).join("\n")} />;
}

const columns = (usage: UsageResponse | undefined): Column<Deployment>[] => [
  { key: "name", title: "Deployment", class: "long-name", render: (it) => <a href={links.deployment(it.name)}><b>{it.name}</b></a> },
  { key: "state", title: "State", render: (it) => <DeploymentBadges deployment={it} /> },
  { key: "model", title: "Serving", class: "long-name", render: ofServing((it) => <ModelLink revision={it} />) },
  { key: "traffic", title: "Traffic", render: (it) => hasGatewayTraffic(it) && <TrafficSplit deployment={it} /> },
  { key: "replicas", title: "Ready", numeric: true, render: ofServing((it, { published }) => !published && readyReplicas(it)) },
  { key: "requests", title: "Requests, 30 d", numeric: true, render: (it) => usage?.requests && hasGatewayTraffic(it) && formatCount(usageOf(usage, it)?.requests ?? 0) },
  { key: "success", title: "Succeeded", numeric: true, render: ofServing((it, { health }) => <SuccessRate revision={it} health={health} />) },
  { key: "p95", title: "p95", numeric: true, render: ofServing((it) => <Percentile revision={it} percent={95} />) },
  { key: "problem", title: "", wide: true, class: "warn deployment-concern", render: (it) => <Concern deployment={it} /> },
];

function DeploymentList() {
  const query = useRpc("Models/ListDeployments", {});
  const usage = useUsage();
  const empty = <EmptyState title="No deployments yet">A stage with <code>deploy:</code> serves a model, and rolls each new version out behind a canary.</EmptyState>;
  return (
    <Page title="Deployments" cli={["deploy", "ls"]}>
      <Loaded query={query}>
        {({ items }) => <Card flush><DataTable label="Deployments" columns={columns(usage)} rows={byUrgency(items)} rowKey={(it) => it.name} empty={empty} /></Card>}
      </Loaded>
    </Page>
  );
}
