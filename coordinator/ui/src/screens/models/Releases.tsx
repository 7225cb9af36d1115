// The release history of a model or a deployment.

import { ApiError, useRpc, type Release } from "../../api";
import { Age, Card, CliCommand, DataTable, EmptyState, Loaded, StateBadge, type Column } from "../../components";
import { formatCount } from "../../format";
import { links, useParam } from "../../router";
import { formatValue } from "../gate/figures";
import { Message } from "../run/Explanation";
import { RunLink, ShortHash, SLOW_POLL } from "./shared";

const RELEASES_SHOWN = 10;

const COLUMNS: Column<Release>[] = [
  { key: "when", title: "When", class: "muted", render: (it) => <Age ms={it.created_ms} /> },
  { key: "model", title: "Model", render: ({ model, model_version: version }) => (version > 0 ? <a href={links.model(model, { version })}>{model}@{version}</a> : model) },
  { key: "by", title: "By", render: (it) => (it.run ? <RunLink run={it.run} /> : it.principal) },
  { key: "commit", title: "Commit", class: "muted", render: (it) => <ShortHash hash={it.commit} /> },
  { key: "data", title: "Data", render: (it) => it.datasets.map((reference) => <DatasetLink key={reference} reference={reference} />) },
  { key: "verdict", title: "Verdict", render: (it) => it.verdict.replace("_", " ") + (it.overridden ? ", overridden" : "") },
  { key: "metrics", title: "Metrics", render: (it) => it.metrics.map(({ check, value, is_share }) => <div key={check}>{check} {formatValue(value, is_share)}</div>) },
  { key: "approver", title: "Approver", render: (it) => it.approvers.join(", ") },
  { key: "outcome", title: "Outcome", render: ({ state }) => <StateBadge state={state} tone={state === "waiting" ? "warn" : undefined} /> },
  { key: "reason", title: "Reason", wide: true, render: (it) => <Reason release={it} /> },
];

function Reason({ release: { detail, overridden } }: { release: Release }) {
  return (
    <>
      {overridden && <div>Overridden by {overridden.principal}: “{overridden.reason}”</div>}
      <Message text={detail} />
    </>
  );
}

function DatasetLink({ reference }: { reference: string }) {
  const [name, version] = reference.split("@");
  return <div><a href={links.dataset(name, { version })}>{reference}</a></div>;
}

export function Releases({ kind, name }: { kind: "model" | "deployment"; name: string }) {
  const [extent, setExtent] = useParam("releases");
  const isExpanded = extent === "all";
  const query = useRpc("Models/ListReleases", { kind, name, limit: isExpanded ? 0 : RELEASES_SHOWN }, { ...SLOW_POLL, keepPrevious: true });

  // An upgraded cluster records no releases until it is finalized.
  if (query.error instanceof ApiError && query.error.code === "failed_precondition") return null;

  return (
    <Loaded query={query}>
      {({ items, total }) => (
        <Card title="Releases" actions={<CliCommand args={["releases", name, "--kind", kind]} />} flush>
          <DataTable label="Releases" columns={COLUMNS} rows={items} rowKey={(it) => total - items.indexOf(it)} empty={<EmptyState title="No releases yet" />} />
          {total > RELEASES_SHOWN && (
            <div class="table-foot">
              {formatCount(items.length)} of {formatCount(total)} releases
              <button type="button" onClick={() => setExtent(isExpanded ? "" : "all")}>{isExpanded ? "Show fewer" : "Show more"}</button>
            </div>
          )}
        </Card>
      )}
    </Loaded>
  );
}
