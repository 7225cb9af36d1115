import type { Node } from "../../api";
import { Card } from "../../components";
import { formatPercent } from "../../format";
import { hrefWith } from "../../router";
import { gpuStatus, hasProblem, shownLiveness } from "./gpus";
import { GPU_STATUSES } from "./GpuTile";

/** Shows every GPU of a large fleet as one cell. Selecting a node moves its card to the top of the list. */
export function HeatMap({ nodes, selected, nowMs }: { nodes: Node[]; selected: string; nowMs: number }) {
  const legend = (["busy", "idle", "free", "unhealthy", "allocated", "unavailable"] as const).map((status) => (
    <span key={status} class="muted small">
      <span class={`heat-cell heat-${status}`} /> {status === "allocated" ? "in use, not measured" : GPU_STATUSES[status][1]}
    </span>
  ));
  return (
    <Card title="Overview" actions={legend} flush>
      <div class="heat-map">
        {nodes.map((node) => (
          <a key={node.name} class="heat-node" href={hrefWith({ node: node.name })} aria-current={node.name === selected ? "true" : undefined}>
            <span class={hasProblem(node) ? "truncate bad" : "truncate"}>{node.name}{node.liveness !== "ready" && ` (${shownLiveness(node)})`}</span>
            <span class="heat-cells">
              {node.devices.map((device) => {
                const status = gpuStatus(node, device, nowMs);
                const utilization = status === "busy" ? device.last?.utilization_ratio : undefined;
                const title = `GPU ${device.index}: ${utilization === undefined ? GPU_STATUSES[status][1] : formatPercent(utilization)}`;
                return <span key={device.uuid} class={`heat-cell heat-${status}`} title={title} style={{ opacity: 0.25 + 0.75 * (utilization ?? 1) }} />;
              })}
            </span>
          </a>
        ))}
      </div>
    </Card>
  );
}
