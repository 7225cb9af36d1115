// The nodes, each with its GPUs.

import type { Node } from "../../api";
import { Card, EmptyState, Message, SearchInput, Segmented, StateBadge } from "../../components";
import { formatAge, formatBytes, formatCount, plural } from "../../format";
import { useParam } from "../../router";
import { gpuStatus, hasProblem, nodeNotes, searchText, shownLiveness } from "./gpus";
import { Gauge, GpuTile } from "./GpuTile";
import { HeatMap } from "./HeatMap";
import { WorkerLink } from "./ProjectLink";

const NODES_SHOWN = 40;
/** With more nodes than this, their cards do not fit on a screen or two. */
const HEAT_MAP_ABOVE = 6;
const WORKERS_SHOWN = 6;

export function Nodes({ nodes, nowMs }: { nodes: Node[]; nowMs: number }) {
  const [search, setSearch] = useParam("q");
  const [filter, setFilter] = useParam("show", "all");
  const [extent, setExtent] = useParam("nodes");
  const [selected] = useParam("node");
  if (nodes.length === 0) {
    return <Card><EmptyState title="No nodes yet" cli={["token", "create", "agent"]}>Create a join token, and start an agent with it on each machine.</EmptyState></Card>;
  }
  const isWanted = (node: Node) =>
    filter === "problems" ? hasProblem(node) : filter === "all" || node.devices.some((device) => gpuStatus(node, device, nowMs) === filter);
  const matching = nodes.filter((node) => isWanted(node) && searchText(node).includes(search.toLowerCase()));
  const first = matching.toSorted((a, b) => Number(b.name === selected) - Number(a.name === selected));
  const shown = extent === "all" ? first : first.slice(0, NODES_SHOWN);
  return (
    <>
      <div class="row">
        <SearchInput label="Node, GPU model, run or user" value={search} onChange={setSearch} />
        <Segmented label="Nodes to show" options={[["all", "All"], ["idle", "Idle GPUs"], ["free", "Free GPUs"], ["problems", "Problems"]]} value={filter} onChange={setFilter} />
      </div>
      {matching.length > HEAT_MAP_ABOVE && <HeatMap nodes={matching} selected={selected} nowMs={nowMs} />}
      {shown.map((node) => <NodeCard key={node.name} node={node} nowMs={nowMs} />)}
      {matching.length === 0 && <Card><EmptyState title="No node matches" /></Card>}
      {shown.length < matching.length && <button type="button" onClick={() => setExtent("all")}>Show all {formatCount(matching.length)} nodes</button>}
    </>
  );
}

function NodeCard({ node, nowMs }: { node: Node; nowMs: number }) {
  const { cpu_milli, cpu_milli_used, memory_bytes, memory_bytes_used } = node;
  const holders = new Set(node.devices.flatMap((it) => [it.held_by, ...it.shares.map((share) => share.worker)]));
  const others = node.workers.filter((worker) => !holders.has(worker));
  return (
    <section class="card node" aria-label={node.name}>
      <div class="node-summary">
        <div class="row">
          <h2>{node.name}</h2>
          <StateBadge state={shownLiveness(node)} />
          {node.eligibility !== "open" && <StateBadge state={node.eligibility} />}
        </div>
        {node.liveness !== "ready" && node.last_seen_ms > 0 && <p class={node.gone ? "muted small" : "warn small"}>Last seen {formatAge(nowMs - node.last_seen_ms)}</p>}
        <Gauge label="CPUs reserved" ratio={cpu_milli_used / cpu_milli} text={`${cpu_milli_used / 1000} of ${cpu_milli / 1000}`} />
        <Gauge label="Memory reserved" ratio={memory_bytes_used / memory_bytes} text={`${formatBytes(memory_bytes_used)} of ${formatBytes(memory_bytes)}`} />
        <p class="muted small">{[plural(node.workers.length, "worker"), `runyard ${node.version}`, node.gateway && "gateway"].filter(Boolean).join(" · ")}</p>
      </div>
      <div class="node-work">
        {node.health !== "ok" && !node.gone && <p class="bad"><Message text={node.health} /></p>}
        {nodeNotes(node, nowMs).map((note) => <p key={note} class="warn"><Message text={note} /></p>)}
        {node.devices.length === 0 ? <p class="muted">No GPUs</p> : (
          <div class="gpus">{node.devices.map((device) => <GpuTile key={device.uuid} node={node} device={device} nowMs={nowMs} />)}</div>
        )}
        {others.length > 0 && (
          <p class="row small">
            <span class="muted">Without a GPU:</span>
            {others.slice(0, WORKERS_SHOWN).map((worker) => <WorkerLink key={worker} name={worker} />)}
            {others.length > WORKERS_SHOWN && <span class="muted">and {others.length - WORKERS_SHOWN} more</span>}
          </p>
        )}
      </div>
    </section>
  );
}
