import type { ComponentChildren } from "preact";
import { useRpc, type LineageGraph, type LineageNode } from "../../api";
import { Age, Card, CliCommand, DirectedGraph, Facts, Loaded, type GraphNode } from "../../components";
import { formatCount, plural } from "../../format";
import { links } from "../../router";
import { RunLink, SLOW_POLL } from "./shared";

/** How many of the nearest nodes are drawn in each direction. */
const NODES_SHOWN = 30;
const ITEMS_LISTED = 10;

/** Shows what a version was made from and what was made from it. `reference` is such as `model://ranker@7`. */
export function LineageCard({ reference, title = "Lineage" }: { reference: string; title?: string }) {
  const query = useRpc("Provenance/Trace", { reference }, SLOW_POLL);
  return (
    <Card title={title} actions={<CliCommand args={["lineage", reference]} />} class="lineage">
      <Loaded query={query}>{(graph) => <Lineage graph={graph} />}</Loaded>
    </Card>
  );
}

function Lineage({ graph }: { graph: LineageGraph }) {
  const { subject, upstream, downstream, judged, judged_on, read_by, truncated, unrecorded_versions, unrecorded_judgements } = graph;
  const shown = [...upstream.slice(0, NODES_SHOWN), ...(subject ? [subject] : []), ...downstream.slice(0, NODES_SHOWN)];
  const ids = new Set(shown.map((node) => node.id));
  const nodes = shown.map((node) => ({ ...graphNode(node), parents: node.made_from.filter((id) => ids.has(id)), selected: node === subject }));
  const omitted = upstream.length + downstream.length + 1 - shown.length;
  const notes = [
    omitted > 0 && `${truncated ? "Over " : ""}${plural(omitted, "more distant version")} not drawn; the command lists them.`,
    subject?.unrecorded && "This version was registered before inputs were recorded.",
    unrecorded_versions > 0 && `${plural(unrecorded_versions, "model version")} without recorded inputs may also have used it.`,
    unrecorded_judgements > 0 && `The test data of ${plural(unrecorded_judgements, "model version")} was not recorded.`,
    subject?.kind === "dataset" && "Archived runs that read it are not listed.",
  ].filter(Boolean);
  const readers = read_by.map(({ run, stages, created_ms }) => <><RunLink run={run} /> <span class="muted">{stages.join(", ")} · <Age ms={created_ms} /></span></>);
  return (
    <div class="stack">
      <DirectedGraph label="Lineage" nodes={nodes} />
      <Facts
        items={[
          ["Judged on", listOf("judged-on", judged_on.map(nodeLink), judged_on.length)],
          ["Used to judge", listOf("judged", judged.toReversed().map(nodeLink), judged.length)],
          ["Read by", listOf("read-by", readers, graph.read_by_total)],
        ]}
      />
      {notes.length > 0 && <p class="muted small">{notes.join(" ")}</p>}
    </div>
  );
}

/** Lists the first of `total` items. Returns nothing for none, so that `Facts` leaves its row out. */
function listOf(name: string, items: ComponentChildren[], total: number): ComponentChildren {
  const shown = items.slice(0, ITEMS_LISTED);
  return total > 0 && (
    <div class={`lineage-${name}`}>
      {shown.map((item, index) => <div key={index}>{item}</div>)}
      {total > shown.length && <div class="muted">and {formatCount(total - shown.length)} more</div>}
    </div>
  );
}

function nodeLink(node: LineageNode): ComponentChildren {
  const { title, href, detail } = graphNode(node);
  return <>{href ? <a href={href}>{title}</a> : title} <span class="muted">{detail}</span></>;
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
