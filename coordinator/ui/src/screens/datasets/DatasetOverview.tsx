// One dataset: its versions, and the pipelines that a new one starts.

import { useRpc, type DataFiring, type Dataset, type DatasetVersion } from "../../api";
import { Age, Card, Chip, DataTable, EmptyState, Facts, Loaded, Message, Page, StateBadge, type Column } from "../../components";
import { formatBytes, formatCount, formatDuration } from "../../format";
import { links } from "../../router";
import { describeRows } from "../deployments/capture";
import { LineageCard } from "../models/Lineage";
import { AliasChip, OutdatedChip, RunLink, SLOW_POLL, SubjectHistory, useVersionsBefore, VersionName, versionPage, VersionPager } from "../models/shared";
import { CompareVersions } from "./DatasetDiff";

export function DatasetOverview({ name }: { name: string }) {
  const query = useRpc("Datasets/Get", { name, before: useVersionsBefore(), limit: 100 }, { ...SLOW_POLL, keepPrevious: true });
  const aliases = query.data?.aliases.map((it) => (
    <a key={it.name} href={links.dataset(name, { version: it.version })}><AliasChip name={it.name} version={it.version} /></a>
  ));
  return (
    <Page title={name} crumbs={[{ label: "Datasets", href: links.dataset() }]} badge={aliases} subtitle={query.data?.captured_from && <CapturedFrom dataset={query.data} />} cli={["datasets", "get", name]}>
      <Loaded query={query}>
        {(dataset) => (
          <>
            <Expiry dataset={dataset} />
            <CompareVersions dataset={dataset} />
            <VersionTable dataset={dataset} />
            {dataset.latest > 0 && <LineageCard title={`Lineage of version ${dataset.latest}`} reference={`dataset://${name}@${dataset.latest}`} />}
            {dataset.triggers.length > 0 && <Triggers dataset={dataset} />}
            <SubjectHistory subject={`dataset://${name}`} kinds={/^dataset\./} />
          </>
        )}
      </Loaded>
    </Page>
  );
}

function CapturedFrom({ dataset: { captured_from: deployment, is_recording: isRecording } }: { dataset: Dataset }) {
  if (!isRecording) return <>Captured from deployment {deployment}, which no longer adds rows</>;
  return <>Captured from deployment <a href={links.deployment(deployment)}>{deployment}</a></>;
}

/** Shows how a captured dataset expires, and what keeps its listed versions beyond that. */
export function Expiry({ dataset: { expiry, versions } }: { dataset: Dataset }) {
  if (!expiry) return null;
  const postponed = expiry.postponed.filter(({ version }) => versions.some((it) => it.version === version));
  return (
    <Card title="Expiry" class="dataset-expiry">
      <Facts
        items={[
          ["Keeps rows", formatDuration(expiry.keep_ms)],
          ["Last expired", expiry.expired.map((version) => `@${version}`).join(", ")],
          ["Past expiry", postponed.length > 0 && <Message text={postponed.map((it) => `@${it.version}, kept by ${it.kept_by}`).join("\n")} />],
        ]}
      />
    </Card>
  );
}

/** Returns a version's message, or the rows of a captured one. */
export function describeVersion(version: DatasetVersion | undefined): string | undefined {
  return version?.captured ? describeRows(version.captured.rows, version.captured.labelled_rows) : version?.message;
}

export function DatasetAliases({ dataset, version }: { dataset: Dataset; version: number }) {
  const names = dataset.aliases.filter((it) => it.version === version).map((it) => it.name);
  return <span class="aliases">{[...(version === dataset.latest ? ["latest"] : []), ...names].map((name) => <AliasChip key={name} name={name} />)}<OutdatedChip list={dataset} version={version} /></span>;
}

function VersionTable({ dataset }: { dataset: Dataset }) {
  const columns: Column<DatasetVersion>[] = [
    { key: "version", title: "Version", render: ({ version }) => <a href={links.dataset(dataset.name, { version })}><VersionName name={dataset.name} version={version} /></a> },
    { key: "aliases", title: "Aliases", render: ({ version }) => <DatasetAliases dataset={dataset} version={version} /> },
    { key: "message", title: "Message", wide: true, render: (it) => <span class="clamped">{it.in_place && <Chip title={it.in_place}>in place</Chip>} {describeVersion(it)}</span> },
    { key: "files", title: "Files", numeric: true, render: (it) => formatCount(it.files) },
    { key: "size", title: "Size", numeric: true, render: (it) => formatBytes(it.bytes) },
    { key: "by", title: "Added by", render: (it) => (it.run ? <RunLink run={it.run} /> : it.principal) },
    { key: "age", title: "Added", class: "muted", render: (it) => <Age ms={it.created_ms} /> },
  ];
  return (
    <Card title="Versions" flush>
      <DataTable label="Versions" columns={columns} rows={versionPage(dataset)} rowKey={(it) => it.version} empty={<EmptyState title="No versions here" />} />
      <VersionPager list={dataset} />
    </Card>
  );
}

interface TriggerRow {
  pipeline: string;
  /** The last time that this dataset started the pipeline. */
  firing: DataFiring | undefined;
}

const TRIGGER_COLUMNS: Column<TriggerRow>[] = [
  { key: "pipeline", title: "Pipeline", render: (it) => <b>{it.pipeline}</b> },
  { key: "cause", title: "Last cause", render: (it) => it.firing?.cause },
  { key: "state", title: "State", render: ({ firing }) => firing && <StateBadge state={firing.state} tone={firing.state === "started" ? "good" : undefined} /> },
  { key: "run", title: "Run", wide: true, render: ({ firing }) => <><RunLink run={firing?.run ?? ""} /> <Message text={firing?.reason ?? ""} /></> },
  { key: "age", title: "Time", class: "muted", render: (it) => <Age ms={it.firing?.at_ms ?? 0} /> },
];

function Triggers({ dataset }: { dataset: Dataset }) {
  const query = useRpc("Datasets/ListTriggers", {}, SLOW_POLL);
  const isOwn = (firing: DataFiring) => firing.cause.startsWith(`dataset://${dataset.name}@`);
  return (
    <Card title="A new version starts" flush>
      <Loaded query={query}>
        {({ items }) => {
          const rows = dataset.triggers.map((pipeline) => ({ pipeline, firing: items.find((it) => it.pipeline === pipeline)?.firings.findLast(isOwn) }));
          return <DataTable label="Triggered pipelines" columns={TRIGGER_COLUMNS} rows={rows} rowKey={(it) => it.pipeline} />;
        }}
      </Loaded>
    </Card>
  );
}
