import type { Device, DeviceShare, Node } from "../../api";
import { Chip, Message, type Tone } from "../../components";
import { formatAge, formatBytes, formatDuration, formatPercent } from "../../format";
import { gpuStatus, isStale, type GpuStatus } from "./gpus";
import { WorkerLink } from "./ProjectLink";

export const GPU_STATUSES: Record<GpuStatus, [Tone, string]> = {
  busy: ["busy", "busy"],
  idle: ["warn", "allocated but idle"],
  allocated: ["idle", "allocated"],
  free: ["good", "free"],
  external: ["idle", "used outside Runyard"],
  unavailable: ["idle", "unavailable"],
  unhealthy: ["bad", "unhealthy"],
};

/** A bar for a part of a whole. It is hatched if the part is not known. */
export function Gauge({ label, ratio, text }: { label: string; ratio: number | undefined; text: string }) {
  const isKnown = ratio !== undefined && Number.isFinite(ratio);
  return (
    <div class="gauge">
      <span class="muted">{label}</span>
      <span class="number">{text}</span>
      <span class={isKnown ? "gauge-track" : "gauge-track gauge-unknown"}>{isKnown && <span style={{ width: `${Math.min(1, ratio) * 100}%` }} />}</span>
    </div>
  );
}

export function GpuTile({ node, device, nowMs }: { node: Node; device: Device; nowMs: number }) {
  const status = gpuStatus(node, device, nowMs);
  const [tone, word] = GPU_STATUSES[status];
  const { last, memory_bytes: total } = device;
  const { utilization_ratio: utilization, memory_used_bytes: used, temperature_celsius: celsius, power_watts: watts } = last ?? {};
  const isOld = last !== undefined && isStale(node, device, nowMs);
  const totalText = total > 0 ? formatBytes(total) : "unknown";
  const sensors = [celsius !== undefined && `${Math.round(celsius)} °C`, watts !== undefined && `${Math.round(watts)} W`].filter(Boolean).join(" · ");
  const warnings = [device.sign, device.warning, last?.slowed ? `throttled: ${last.slowed}` : ""].filter(Boolean);
  const heldBy = (worker: string) => {
    const holder = node.holders.find((it) => it.worker === worker);
    return holder && <p class="gpu-holder muted small">{holder.user && `by ${holder.user}, `}for {formatDuration(Math.max(0, nowMs - holder.since_ms))}</p>;
  };
  return (
    <div class={`gpu tone-${tone}`} data-status={status}>
      <div class="gpu-head">
        <b class="truncate grow" title={device.uuid}>GPU {device.index}</b>
        <Chip tone={tone}>{word}</Chip>
      </div>
      <div class="gpu-head muted small">
        <span class="truncate grow" title={device.model}>{device.model.replace(/ ?\(simulated\)/, "")}</span>
        {device.simulated && <span class="gpu-simulated" title="This GPU does not exist, and its readings are made up">simulated</span>}
      </div>
      <div class={isOld ? "gpu-readings gpu-stale" : "gpu-readings"}>
        <Gauge label="Utilization" ratio={utilization} text={utilization === undefined ? "unknown" : formatPercent(utilization)} />
        <Gauge label="Memory" ratio={used === undefined ? undefined : used / total} text={`${used === undefined ? "unknown" : formatBytes(used)} of ${totalText}`} />
        {sensors && <span class="muted small number">{sensors}</span>}
      </div>
      {isOld && <p class="warn small">Read {formatAge(nowMs - last.at_ms)}</p>}
      {status === "unhealthy" && <p class="bad small"><Message text={device.health} /></p>}
      {warnings.map((text) => <p key={text} class="warn small"><Message text={text} /></p>)}
      {device.busy && <p class="muted small"><Message text={device.busy} /></p>}
      {device.shares.map((share, at) => <div key={at}><ShareLine share={share} />{heldBy(share.worker)}</div>)}
      {device.shares.length === 0 && device.held_by && <div><p class="truncate small"><WorkerLink name={device.held_by} /></p>{heldBy(device.held_by)}</div>}
    </div>
  );
}

function ShareLine({ share: { worker, thousandths, memory_bytes, memory_used_bytes } }: { share: DeviceShare }) {
  const limit = memory_bytes > 0 ? ` of ${formatBytes(memory_bytes)}` : "";
  return (
    <p class="small">
      <WorkerLink name={worker} /> <span class="muted">({thousandths / 1000} GPU{memory_used_bytes !== undefined && `, ${formatBytes(memory_used_bytes)}${limit}`})</span>
    </p>
  );
}
