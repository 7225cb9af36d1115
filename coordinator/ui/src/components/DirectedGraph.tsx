import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { layoutGraph, NODE_HEIGHT, NODE_WIDTH } from "./graphLayout";
import { StateIcon, toneOf } from "./StateBadge";

export interface GraphNode {
  id: string;
  /** The IDs of the nodes with an edge to this one. */
  parents: string[];
  title: string;
  /** The second line. */
  detail?: ComponentChildren;
  /** Shown after the title, such as a `Chip`. */
  badge?: ComponentChildren;
  /** Gives the node its symbol and colour. */
  state?: string;
  href?: string;
  selected?: boolean;
}

/** Draws a pipeline or a lineage from left to right. */
export function DirectedGraph({ label, nodes }: { label: string; nodes: GraphNode[] }) {
  const [hovered, setHovered] = useState<string>();
  const { width, height, positions, edges } = layoutGraph(nodes);
  const isActive = (edge: { from: string; to: string }) => edge.from === hovered || edge.to === hovered;
  return (
    <div class="graph-scroll">
      <div class="graph" role="group" aria-label={label} style={{ width, height }}>
        <svg width={width} height={height} aria-hidden="true">
          {edges.toSorted((a, b) => Number(isActive(a)) - Number(isActive(b))).map((edge) => (
            <path key={`${edge.from} ${edge.to}`} class={isActive(edge) ? "active" : undefined} d={`${edge.path}m-5 -3.5l5 3.5l-5 3.5`} />
          ))}
        </svg>
        {nodes.map((node) => (
          <a
            key={node.id}
            class={`graph-node tone-${toneOf(node.state ?? "")}`}
            href={node.href}
            aria-current={node.selected ? "true" : undefined}
            style={{ left: positions.get(node.id)?.x, top: positions.get(node.id)?.y, width: NODE_WIDTH, height: NODE_HEIGHT }}
            onMouseEnter={() => setHovered(node.id)}
            onMouseLeave={() => setHovered(undefined)}
          >
            <span class="graph-title">
              {node.state && <StateIcon state={node.state} />}
              <b class="truncate grow" title={node.title}>{node.title}</b>
              {node.badge}
            </span>
            {node.detail && <span class="truncate muted small">{node.detail}</span>}
          </a>
        ))}
      </div>
    </div>
  );
}
