import { useRpc, type LineageGraph, type LineageNode } from "../../api";
import { Card, CliCommand, DirectedGraph, Loaded, type GraphNode } from "../../components";
import { plural } from "../../format";
import { links } from "../../router";
import { SLOW_POLL } from "./shared";

/** How many of the nearest nodes are drawn in each direction. */
const NODES_SHOWN = 30;

/** Shows what a version was made from and what was made from it. `reference` is such as `model://ranker@7`. */
export function LineageCard({ reference, title = "Lineage" }: { reference: string; title?: string }) {
  const query = useRpc("Provenance/Trace", { reference }, SLOW_POLL);
  return (
    <Card title={title} actions={<CliCommand args={["lineage", reference]} />} class="lineage">
      <Loaded query={query}>{(graph) => <Lineage graph={graph} />}</Loaded>
    </Card>
  );
}

function Lineage({ graph: { subject, upstream, downstream, truncated, unrecorded_versions } }: { graph: LineageGraph }) {
  const shown = [...upstream.slice(0, NODES_SHOWN), ...(subject ? [subject] : []), ...downstream.slice(0, NODES_SHOWN)];
  const ids = new Set(shown.map((node) => node.id));
  const nodes = shown.map((node) => ({ ...graphNode(node), parents: node.made_from.filter((id) => ids.has(id)), selected: node === subject }));
  const omitted = upstream.length + downstream.length + 1 - shown.length;
  const notes = [
    omitted > 0 && `${truncated ? "Over " : ""}${plural(omitted, "more distant version")} not drawn; the command lists them.`,
    subject?.unrecorded && "This version was registered before inputs were recorded.",
    unrecorded_versions > 0 && `${plural(unrecorded_versions, "model version")} without recorded inputs may also have used it.`,
    shown.length === 1 && !subject?.unrecorded && "It has no registered inputs, and nothing has been made from it yet.",
  ].filter(Boolean);
  return (
    <div class="stack">
      <DirectedGraph label="Lineage" nodes={nodes} />
      {notes.length > 0 && <p class="muted small">{notes.join(" ")}</p>}
    </div>
  );
}

function graphNode({ id, kind, name, version, aliases, state, pin, run }: LineageNode): Omit<GraphNode, "parents"> {
  const detail = (...parts: string[]) => [kind, ...parts].filter(Boolean).join(" · ").replaceAll("_", " ");
  const labels = aliases.map((alias) => `@${alias}`).join(" ");
  const title = `${name}@${version}`;
  switch (kind) {
    case "model":
      return { id, title, href: links.model(name, { version }), detail: detail(labels || state), state: state === "rolled_back" ? state : undefined };
    case "dataset":
      return { id, title, href: state === "removed" || state === "expired" ? undefined : links.dataset(name, { version }), detail: detail(labels || state) };
    case "deployment":
      return { id, title: name, href: links.deployment(name, { revision: version }), detail: `deployment · revision ${version}`, state };
    case "checkpoint":
    case "reused":
      return { id, title: name.replace(/^(checkpoint|reused):/, ""), href: run ? links.run(run) : undefined, detail: kind };
    default:
      return { id, title: name, detail: detail(pin.slice(0, 12)) };
  }
}
