// The dataset registry.

import { useRpc, type Dataset } from "../../api";
import { Age, Card, Chip, DataTable, EmptyState, Loaded, Page, SearchInput, type Column } from "../../components";
import { formatBytes, formatCount } from "../../format";
import { links, useParam } from "../../router";
import { AliasChip, SLOW_POLL, useVersionSelector } from "../models/shared";
import { DatasetOverview, describeVersion } from "./DatasetOverview";
import { DatasetVersionPage } from "./DatasetVersionPage";

export function DatasetsScreen({ name }: { name: string }) {
  const selector = useVersionSelector();
  if (!name) return <DatasetList />;
  return selector ? <DatasetVersionPage key={selector} name={name} selector={selector} /> : <DatasetOverview name={name} />;
}

const latest = (dataset: Dataset) => dataset.versions.find((it) => it.version === dataset.latest);

const COLUMNS: Column<Dataset>[] = [
  { key: "name", title: "Dataset", sort: (it) => it.name, render: (it) => <a href={links.dataset(it.name)}><b>{it.name}</b></a> },
  { key: "aliases", title: "Aliases", render: ({ aliases }) => <span class="aliases">{aliases.map((it) => <AliasChip key={it.name} name={it.name} version={it.version} />)}</span> },
  { key: "message", title: "Latest message", wide: true, render: (it) => <span class="clamped">{it.captured_from && <Chip>captured</Chip>} {describeVersion(latest(it))}</span> },
  { key: "triggers", title: "Starts", render: (it) => it.triggers.join(", ") },
  { key: "versions", title: "Versions", numeric: true, sort: (it) => it.versions_total, render: (it) => formatCount(it.versions_total) },
  { key: "size", title: "Latest size", numeric: true, sort: (it) => latest(it)?.bytes, render: (it) => it.versions.slice(-1).map(({ bytes }) => formatBytes(bytes)) },
  { key: "age", title: "Added", class: "muted", sort: (it) => latest(it)?.created_ms, render: (it) => <Age ms={latest(it)?.created_ms ?? 0} /> },
];

function DatasetList() {
  const query = useRpc("Datasets/List", {}, SLOW_POLL);
  const [search, setSearch] = useParam("q");
  const empty = search ? <EmptyState title="No dataset has such a name" /> : (
    <EmptyState title="No datasets yet" cli={["datasets", "add", "NAME", "PATH"]}>
      Add a directory as the first version. Stages then read it as <code>dataset://NAME@latest</code>.
    </EmptyState>
  );
  return (
    <Page title="Datasets" cli={["datasets", "ls"]} actions={<SearchInput label="Search datasets" value={search} onChange={setSearch} />}>
      <Loaded query={query}>
        {({ items }) => (
          <Card flush>
            <DataTable label="Datasets" columns={COLUMNS} rows={items.filter((it) => it.name.toLowerCase().includes(search.toLowerCase()))} rowKey={(it) => it.name} empty={empty} />
          </Card>
        )}
      </Loaded>
    </Page>
  );
}
