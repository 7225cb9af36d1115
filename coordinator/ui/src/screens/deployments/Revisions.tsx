// A deployment's revisions, and the replicas of one of them.

import { rpc, useQuery, type Deployment, type Replica, type Revision } from "../../api";
import { Age, Card, CliCommand, DataTable, Facts, Message, StateBadge, type Column } from "../../components";
import { formatCount, formatNumber } from "../../format";
import { hrefWith, links, useParam } from "../../router";
import { pairChips, RunLink, ShortHash } from "../models/shared";
import { ErrorRate, LatencyBars, ModelLink, Percentile, readyReplicas, RequestCount, revisionColor, SuccessRate } from "./parts";
import { RollbackButton } from "./Rollback";
import { revisionToUndo } from "./rollout";
import { hasGatewayTraffic } from "./status";
import { describeTokens } from "./tokens";

const REVISIONS_SHOWN = 10;
/** The e-value at which a gateway that reports no watch signals rolls a new revision back. */
const E_VALUE_LIMIT = 100;

export function Revisions({ deployment }: { deployment: Deployment }) {
  const [chosen] = useParam("revision");
  const [extent, setExtent] = useParam("revisions");
  const all = deployment.revisions.toReversed();
  const selected = all.find((it) => String(it.number) === chosen) ?? revisionToUndo(deployment) ?? all[0];
  const isListed = (it: Revision, at: number) => at < REVISIONS_SHOWN || it === selected || it.weight_permille > 0;
  // An older revision gets its button when it is selected.
  const request = { name: deployment.name, rollback_targets: all.filter(isListed).map((it) => it.number) };
  const previewed = useQuery(["rollbacks", request, all.map((it) => it.state)], (signal) => rpc("Models/GetDeployment", request, signal)).data;
  const columns: Column<Revision>[] = [
    {
      key: "number",
      title: "Revision",
      render: ({ number }) => <a href={hrefWith({ revision: number })}><span class="swatch" style={{ background: `var(${revisionColor(number)})` }} /> <b>{number}</b></a>,
    },
    { key: "state", title: "State", render: (it) => <StateBadge state={["down", "asleep", "waiting"].includes(deployment.health) && it.state === "serving" ? deployment.health : it.state} /> },
    { key: "action", title: "", class: "row-action", render: ({ number }) => previewed?.revisions.filter((it) => it.number === number).map((it) => <RollbackButton key={number} deployment={previewed} to={it} />) },
    { key: "model", title: "Model", class: "long-name", render: (it) => <ModelLink revision={it} /> },
    { key: "traffic", title: "Traffic", numeric: true, render: (it) => `${it.weight_permille / 10}%` },
    { key: "requests", title: "Requests", numeric: true, render: (it) => <RequestCount revision={it} /> },
    { key: "errors", title: "Errors", numeric: true, render: (it) => <>{it.errors > 0 && <span class="muted">{formatCount(it.errors)} · </span>}<ErrorRate revision={it} /></> },
    { key: "success", title: "Succeeded", numeric: true, render: (it) => <SuccessRate revision={it} health={deployment.health} /> },
    ...[50, 95, 99].map((percent) => ({ key: `p${percent}`, title: `p${percent}`, numeric: true, render: (it: Revision) => <Percentile revision={it} percent={percent} /> })),
    { key: "latency", title: "", render: (it) => <LatencyBars revision={it} /> },
    { key: "reason", title: "Reason", wide: true, class: "muted", render: (it) => <span class={it === selected ? "prose" : "clamped"}><Message text={it.reason} /></span> },
    { key: "age", title: "Created", class: "muted", render: (it) => <Age ms={it.created_ms} /> },
  ];
  const shownColumns = columns
    .filter(({ numeric, key }) => hasGatewayTraffic(deployment) || !(numeric || key === "latency"))
    .map((it) => ({ ...it, class: `revision-${it.key} ${it.class ?? ""}` }));
  const shown = extent === "all" ? all : all.filter(isListed);
  return (
    <>
      <Card title="Revisions" actions={hasGatewayTraffic(deployment) && <span class="muted small">Counted since the gateways started</span>} flush>
        <DataTable label="Revisions" columns={shownColumns} rows={shown} rowKey={(it) => it.number} rowClass={(it) => (it === selected ? "selected" : undefined)} />
        {all.length > REVISIONS_SHOWN && (
          <div class="table-foot">
            {shown.length} of {all.length} revisions
            <button type="button" onClick={() => setExtent(extent === "all" ? "" : "all")}>{extent === "all" ? "Show fewer" : "Show all"}</button>
          </div>
        )}
      </Card>
      {selected && <RevisionDetails deployment={deployment} revision={selected} />}
    </>
  );
}

function ReplicaLine({ replica: { task, node, address, ready, state } }: { replica: Replica }) {
  return (
    <div class="row">
      <StateBadge state={ready ? "ready" : state} />
      <a href={links.logs(task)} title="Show the log">{task}</a>
      <span class="muted">{node && `on ${node}`} <span class="mono">{address}</span></span>
    </div>
  );
}

function RevisionDetails({ deployment: { name, published }, revision }: { deployment: Deployment; revision: Revision }) {
  const { number, replicas, e_value, run, code_root } = revision;
  return (
    <Card title={`Revision ${number}`} actions={<CliCommand args={["logs", `${name}@${number}`]} />}>
      <Facts
        items={[
          ["Model", <><ModelLink revision={revision} /> <span class="muted"><ShortHash hash={revision.model_root} /></span></>],
          ["Run", run && <RunLink run={run} />],
          ["Commit", revision.commit && <ShortHash hash={revision.commit} />],
          ["Restart of", revision.restarts > 0 && `revision ${revision.restarts}`],
          ["Input models", pairChips(revision.input_models)],
          ["Tokens", revision.tokens && describeTokens(revision.tokens)],
          ["Code", code_root && <ShortHash hash={code_root} />],
          ["Image", revision.image],
          ["Git requirements", pairChips(revision.git_commits)],
          ["Error test", e_value > 1 && revision.signals.length === 0 && `e-value ${formatNumber(e_value, 3)}; ${E_VALUE_LIMIT} or more means that it fails too often`],
          [published ? "Publish command" : `Replicas (${readyReplicas(revision)} ready)`, replicas.length > 0 && <div class="replicas">{replicas.map((it) => <ReplicaLine key={it.task} replica={it} />)}</div>],
        ]}
      />
    </Card>
  );
}
