// The deployments of a project, and the screen of one.

import type { ComponentChildren } from "preact";
import { useRpc, type Deployment, type Revision } from "../../api";
import { Card, DataTable, EmptyState, Loaded, Page, StateBadge, type Column } from "../../components";
import { links } from "../../router";
import { DeploymentPage } from "./DeploymentPage";
import { ModelLink, Percentile, readyReplicas, RequestCount, SuccessRate, TrafficSplit } from "./parts";
import { servingRevision } from "./rollout";
import { hasGatewayTraffic, mainConcern } from "./status";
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

const COLUMNS: Column<Deployment>[] = [
  { key: "name", title: "Deployment", render: (it) => <a href={links.deployment(it.name)}><b>{it.name}</b></a> },
  { key: "state", title: "State", render: (it) => <StateBadge state={it.status} /> },
  { key: "model", title: "Serving", render: ofServing((it) => <ModelLink revision={it} />) },
  { key: "traffic", title: "Traffic", wide: true, render: (it) => hasGatewayTraffic(it) && <TrafficSplit deployment={it} /> },
  { key: "replicas", title: "Ready", numeric: true, render: ofServing((it, { published }) => !published && readyReplicas(it)) },
  { key: "requests", title: "Requests", numeric: true, render: ofServing((it) => <RequestCount revision={it} />) },
  { key: "success", title: "Succeeded", numeric: true, render: ofServing((it, { health }) => <SuccessRate revision={it} health={health} />) },
  { key: "p95", title: "p95", numeric: true, render: ofServing((it) => <Percentile revision={it} percent={95} />) },
  { key: "problem", title: "", class: "warn", render: mainConcern },
];

function DeploymentList() {
  const query = useRpc("Models/ListDeployments", {});
  const empty = <EmptyState title="No deployments yet">A stage with <code>deploy:</code> serves a model, and rolls each new version out behind a canary.</EmptyState>;
  return (
    <Page title="Deployments" cli={["deploy", "ls"]}>
      <Loaded query={query}>
        {({ items }) => <Card flush><DataTable label="Deployments" columns={COLUMNS} rows={items} rowKey={(it) => it.name} empty={empty} /></Card>}
      </Loaded>
    </Page>
  );
}
