// What the readings of nodes and GPUs mean.

import type { Device, Node, QueueEntry } from "../../api/types";
import { formatBytes, formatDuration, plural } from "../../format";

/** An allocated GPU below this utilization counts as idle, as in `runyard top`. */
const IDLE_BELOW = 0.05;
/** Agents read their GPUs every second. */
const STALE_AFTER_MS = 30_000;

/** `allocated` means that its utilization is not known, and `unavailable` that its node takes no work. */
export type GpuStatus = "busy" | "idle" | "allocated" | "free" | "external" | "unavailable" | "unhealthy";

/** Returns whether a GPU's last reading no longer describes the present. `nowMs` is the coordinator's time. */
export function isStale(node: Node, device: Device, nowMs: number): boolean {
  return node.liveness !== "ready" || nowMs - (device.last?.at_ms ?? nowMs) > STALE_AFTER_MS;
}

export function gpuStatus(node: Node, device: Device, nowMs: number): GpuStatus {
  if (device.health !== "ok") return "unhealthy";
  if (device.held_by) {
    const utilization = isStale(node, device, nowMs) ? undefined : device.last?.utilization_ratio;
    return utilization === undefined || Number.isNaN(utilization) ? "allocated" : utilization < IDLE_BELOW ? "idle" : "busy";
  }
  if (device.busy) return "external";
  return node.liveness === "ready" && node.eligibility === "open" ? "free" : "unavailable";
}

/** Returns a node's liveness as it is shown to users. */
export function shownLiveness(node: Node): string {
  return node.gone ? "gone" : node.liveness;
}

export function hasProblem(node: Node): boolean {
  if (node.gone) return false;
  return node.liveness !== "ready" || node.health !== "ok" || node.warning !== "" || node.devices.some((it) => it.sign || it.warning);
}

/** Returns the text in which the search field looks for a node. */
export function searchText(node: Node): string {
  const labels = Object.entries(node.labels).map(([key, value]) => `${key}=${value}`);
  return [node.name, ...labels, ...node.workers, ...node.holders.map((it) => it.user), ...node.devices.map((it) => it.model)].join(" ").toLowerCase();
}

/** Lists why a node does not take all work, or soon takes none. */
export function nodeNotes(node: Node, nowMs: number): string[] {
  if (node.gone) return [];
  return [
    node.reason,
    node.warning,
    node.link_slow,
    ...node.apart.map((why) => `cannot join multi-node gangs: ${why}`),
    node.taints.length > 0 ? `only runs stages that tolerate ${node.taints.join(", ")}` : "",
    node.maintenance_ms > nowMs ? `maintenance in ${formatDuration(node.maintenance_ms - nowMs)}` : "",
    node.until_ms > nowMs ? `its host goes away in ${formatDuration(node.until_ms - nowMs)}` : "",
    node.orphans.length > 0 ? `runs ${plural(node.orphans.length, "worker")} that the cluster does not know` : "",
    ...node.awaited.map(({ key, why }) => `the drain waits for ${key}: ${why}`),
  ].filter(Boolean);
}

/** Splits a worker's name in a node's listing. Returns undefined for the placeholder of a project that the user may not read. */
export function parseWorker(name: string): { project: string; key: string } | undefined {
  const parts = name.split("/");
  if (parts.length === 2) return { project: "default", key: name };
  return parts.length === 3 ? { project: parts[0] ?? "", key: parts.slice(1).join("/") } : undefined;
}

/** Describes what one task of a queue entry requests: its GPUs, or else its CPUs. */
export function describeRequest({ resources, nodes }: Pick<QueueEntry, "resources" | "nodes">): string {
  if (!resources) return "";
  const { gpu_share_thousandths, gpu_share_bytes, gpu_mig, gpu_count, gpu_models, cpu_milli } = resources;
  let each = gpu_count > 0 ? plural(gpu_count, "GPU") : `${cpu_milli / 1000} CPU${cpu_milli > 1000 ? "s" : ""}`;
  if (gpu_share_thousandths !== undefined) each = `${gpu_share_thousandths / 1000} GPU`;
  else if (gpu_share_bytes !== undefined) each = `${formatBytes(gpu_share_bytes)} of a GPU`;
  else if (gpu_mig !== undefined) each = `MIG ${gpu_mig}`;
  if (gpu_models.length > 0) each += ` (${gpu_models.join(" or ")})`;
  return nodes > 1 ? `${nodes} × ${each}` : each;
}
