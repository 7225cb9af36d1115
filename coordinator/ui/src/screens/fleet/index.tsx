// The fleet: GPUs by node, the queue, and the shares.

import { useRpc, type Node, type QueueResponse } from "../../api";
import { Loaded, Page, Stats, Tabs, useNow } from "../../components";
import { formatCount, formatPercent, plural } from "../../format";
import { links, useParam } from "../../router";
import { gpuStatus, type GpuStatus } from "./gpus";
import { Nodes } from "./Nodes";
import { Queue } from "./Queue";
import { Shares } from "./Shares";
import "./fleet.css";

/** Returns the coordinator's time, so that a wrong clock in the browser does not make readings look stale. */
function useClusterNow(): number {
  const { data, updatedMs } = useRpc("Fleet/Status", {}, { intervalMs: 60_000 });
  return useNow(5000) + (data ? data.now_ms - updatedMs : 0);
}

function queuedTasks({ items, tasks_omitted }: QueueResponse): number {
  return items.reduce((sum, it) => sum + it.tasks, tasks_omitted);
}

export function FleetScreen() {
  const [chosen] = useParam("tab");
  const tab = chosen === "queue" || chosen === "shares" ? chosen : "nodes";
  const nodes = useRpc("Fleet/ListNodes", {});
  const queue = useRpc("Fleet/GetQueue", {});
  const nowMs = useClusterNow();
  const tabs = [
    { id: "nodes", label: "Nodes", count: nodes.data?.items.length },
    { id: "queue", label: "Queue", count: queue.data && queuedTasks(queue.data) },
    { id: "shares", label: "Shares and usage" },
  ];
  const hasGpus = nodes.data?.items.some((node) => node.devices.length > 0) ?? true;
  return (
    <Page title="Fleet" cli={tab === "nodes" ? ["nodes", "ls"] : ["queue"]}>
      {nodes.data && <FleetStats nodes={nodes.data.items.filter((node) => !node.gone)} queue={queue.data} nowMs={nowMs} />}
      <Tabs tabs={tabs} current={tab} />
      {tab === "nodes" && <Loaded query={nodes}>{({ items }) => <Nodes nodes={items} nowMs={nowMs} />}</Loaded>}
      {tab === "queue" && <Loaded query={queue}>{(shown) => <Queue queue={shown} />}</Loaded>}
      {tab === "shares" && <Loaded query={queue}>{(shown) => <Shares queue={shown} hasGpus={hasGpus} />}</Loaded>}
    </Page>
  );
}

function FleetStats({ nodes, queue, nowMs }: { nodes: Node[]; queue: QueueResponse | undefined; nowMs: number }) {
  const gpus = nodes.flatMap((node) => node.devices.map((device) => ({ device, status: gpuStatus(node, device, nowMs) })));
  const count = (status: GpuStatus) => gpus.filter((it) => it.status === status).length;
  const measured = gpus.filter((it) => it.status === "busy" || it.status === "idle").map((it) => it.device.last?.utilization_ratio ?? 0);
  const utilization = measured.length > 0 && `${formatPercent(measured.reduce((sum, it) => sum + it) / measured.length)} mean utilization`;
  const ready = nodes.filter((node) => node.liveness === "ready").length;
  const simulated = gpus.filter((it) => it.device.simulated).length;
  const flagged = (value: number, tone: string, show: string) => (value > 0 ? <a class={tone} href={links.fleet({ show })}>{formatCount(value)}</a> : "0");
  const hasGpus = gpus.length > 0;
  return (
    <Stats
      items={[
        ["Nodes ready", <span class={ready < nodes.length ? "warn" : undefined}>{formatCount(ready)} of {formatCount(nodes.length)}</span>, simulated > 0 && `with ${plural(simulated, "simulated GPU")}`],
        ["GPUs allocated", hasGpus && `${formatCount(gpus.filter((it) => it.device.held_by).length)} of ${formatCount(gpus.length)}`, utilization],
        ["Allocated but idle", hasGpus && flagged(count("idle"), "warn", "idle"), count("allocated") > 0 && `${formatCount(count("allocated"))} without a current reading`],
        ["Free GPUs", hasGpus && formatCount(count("free"))],
        ["Unhealthy GPUs", hasGpus && flagged(count("unhealthy"), "bad", "problems")],
        ["Queued tasks", queue && formatCount(queuedTasks(queue))],
      ]}
    />
  );
}
