// One model: its aliases, their metrics over time, and its versions.

import { useRpc, type Model, type ModelVersion } from "../../api";
import { Age, Card, DataTable, EmptyState, Findings, Loaded, Page, StateBadge, type Column } from "../../components";
import { formatBytes } from "../../format";
import { links } from "../../router";
import { Pins } from "../deployments/Pins";
import { formatValue } from "../gate/figures";
import { AliasTrend, useChosenAlias } from "./AliasTrend";
import { LineageCard } from "./Lineage";
import { Releases } from "./Releases";
import { AliasChip, latestVersion, OutdatedChip, RunLink, ShortHash, SLOW_POLL, SubjectHistory, useVersionsBefore, VersionName, versionPage, VersionPager } from "./shared";

const SCORE_COLUMNS_MAX = 3;

export function ModelOverview({ name }: { name: string }) {
  const query = useRpc("Models/GetModel", { name, before: useVersionsBefore() }, { ...SLOW_POLL, keepPrevious: true });
  const aliases = query.data?.aliases.map((it) => (
    <a key={it.name} href={links.model(name, { version: it.version })}><AliasChip name={it.name} alias={it} version={it.version} /></a>
  ));
  const owners = query.data?.aliases.filter((it) => it.owner).map((it) => `${it.name} is owned by pipeline ${it.owner}`);
  return (
    <Page title={name} crumbs={[{ label: "Models", href: links.model() }]} badge={aliases} subtitle={owners?.join("; ")} cli={["models", "get", name]}>
      <Loaded query={query}>{(model) => <ModelDetails model={model} />}</Loaded>
    </Page>
  );
}

function ModelDetails({ model }: { model: Model }) {
  const alias = useChosenAlias(model);
  const traced = alias?.version ?? latestVersion(model)?.version;
  return (
    <>
      <Findings findings={model.findings} />
      <Pins pins={model.pins} />
      {alias && <AliasTrend model={model} alias={alias} />}
      <VersionTable model={model} />
      <Releases kind="model" name={model.name} />
      {traced !== undefined && <LineageCard title={`Lineage of version ${traced}`} reference={`model://${model.name}@${traced}`} />}
      <SubjectHistory subject={model.name} kinds={/^(version|alias)\./} />
    </>
  );
}

export function VersionAliases({ model, version }: { model: Model; version: number }) {
  const aliases = model.aliases.filter((it) => it.version === version);
  return <span class="aliases">{aliases.map((it) => <AliasChip key={it.name} name={it.name} alias={it} />)}<OutdatedChip list={model} version={version} /></span>;
}

function VersionTable({ model }: { model: Model }) {
  const versions = versionPage(model);
  const names = [...new Set(versions.flatMap(({ metrics }) => metrics.map((it) => it.check)))].slice(0, SCORE_COLUMNS_MAX);
  const scoreColumn = (name: string): Column<ModelVersion> => ({
    key: `score ${name}`,
    title: <span class="truncate score-title" title={`${name}, in the version's live or last release`}>{name}</span>,
    numeric: true,
    render: ({ metrics }) => {
      const score = metrics.find((it) => it.check === name);
      return score ? formatValue(score.value, score.is_share) : <span class="muted">–</span>;
    },
  });
  const columns: Column<ModelVersion>[] = [
    { key: "version", title: "Version", render: ({ version }) => <a href={links.model(model.name, { version })}><VersionName name={model.name} version={version} /></a> },
    { key: "aliases", title: "Aliases", render: ({ version }) => <VersionAliases model={model} version={version} /> },
    { key: "status", title: "Status", render: (it) => <StateBadge state={it.standing} /> },
    ...names.map(scoreColumn),
    { key: "description", title: "Description", wide: true, render: (it) => <span class="clamped">{it.description || <span class="muted">{it.source}</span>}</span> },
    { key: "run", title: "Run", class: "long-name", render: (it) => <RunLink run={it.run} /> },
    { key: "commit", title: "Commit", class: "muted", render: (it) => <ShortHash hash={it.commit} /> },
    { key: "size", title: "Size", numeric: true, render: (it) => (it.files > 0 ? formatBytes(it.bytes) : "") },
    { key: "age", title: "Registered", class: "muted", render: (it) => <Age ms={it.created_ms} /> },
  ];
  return (
    <Card title="Versions" flush>
      <DataTable label="Versions" columns={columns} rows={versions} rowKey={(it) => it.version} empty={<EmptyState title="No versions here" />} />
      <VersionPager list={model} />
    </Card>
  );
}
