// The model registry.

import { useRpc, type Model } from "../../api";
import { Age, Card, DataTable, EmptyState, Loaded, Page, SearchInput, StateBadge, type Column } from "../../components";
import { formatCount } from "../../format";
import { links, useParam } from "../../router";
import { ModelOverview } from "./ModelOverview";
import { ModelVersionPage } from "./ModelVersionPage";
import { AliasChip, latestVersion, RunLink, SLOW_POLL, useVersionSelector } from "./shared";

export function ModelsScreen({ name }: { name: string }) {
  const selector = useVersionSelector();
  if (!name) return <ModelList />;
  return selector ? <ModelVersionPage key={selector} name={name} selector={selector} /> : <ModelOverview name={name} />;
}

const COLUMNS: Column<Model>[] = [
  { key: "name", title: "Model", sort: (it) => it.name, render: (it) => <a href={links.model(it.name)}><b>{it.name}</b></a> },
  {
    key: "aliases",
    title: "Aliases",
    render: ({ aliases }) => <span class="aliases">{aliases.map((it) => <AliasChip key={it.name} name={it.name} alias={it} version={it.version} />)}</span>,
  },
  { key: "description", title: "Description", wide: true, render: (it) => <span class="clamped">{latestVersion(it)?.description}</span> },
  { key: "versions", title: "Versions", numeric: true, sort: (it) => it.versions_total, render: (it) => formatCount(it.versions_total) },
  { key: "status", title: "Latest version", render: (it) => <StateBadge state={latestVersion(it)?.standing ?? "unknown"} /> },
  { key: "run", title: "Run", render: (it) => <RunLink run={latestVersion(it)?.run ?? ""} /> },
  { key: "age", title: "Registered", class: "muted", sort: (it) => latestVersion(it)?.created_ms, render: (it) => <Age ms={latestVersion(it)?.created_ms ?? 0} /> },
];

function ModelList() {
  const query = useRpc("Models/ListModels", {}, SLOW_POLL);
  const [search, setSearch] = useParam("q");
  const empty = search ? <EmptyState title="No model has such a name" /> : (
    <EmptyState title="No models yet" cli={["models", "add", "NAME", "PATH"]}>
      A gate's <code>promote:</code> or an output's <code>register:</code> adds a version. You can also add a model that you have.
    </EmptyState>
  );
  return (
    <Page title="Models" cli={["models", "ls"]} actions={<SearchInput label="Search models" value={search} onChange={setSearch} />}>
      <Loaded query={query}>
        {({ items }) => (
          <Card flush>
            <DataTable label="Models" columns={COLUMNS} rows={items.filter((it) => it.name.toLowerCase().includes(search.toLowerCase()))} rowKey={(it) => it.name} empty={empty} />
          </Card>
        )}
      </Loaded>
    </Page>
  );
}
