// One version of a dataset: where it came from, what was made from it, and its files.

import { useRpc, type DatasetVersion } from "../../api";
import { FileBrowser } from "../../artifacts/FileBrowser";
import { Age, Card, CliCommand, Facts, Loaded, Notice, Page } from "../../components";
import { formatBytes, plural } from "../../format";
import { links } from "../../router";
import { LineageCard } from "../models/Lineage";
import { RunLink, ShortHash, SLOW_POLL } from "../models/shared";
import { InPlaceFiles } from "./DatasetDiff";
import { DatasetAliases, describeVersion, Expiry } from "./DatasetOverview";

/** `selector` is a number, an alias or `latest`. */
export function DatasetVersionPage({ name, selector }: { name: string; selector: string }) {
  const query = useRpc("Datasets/Get", { name, selector }, SLOW_POLL);
  const version = query.data?.versions[0];
  return (
    <Page
      title={`Version ${version?.version ?? selector}`}
      crumbs={[{ label: "Datasets", href: links.dataset() }, { label: name, href: links.dataset(name) }]}
      badge={query.data && version && <DatasetAliases dataset={query.data} version={version.version} />}
      cli={["datasets", "get", `${name}@${selector}`]}
    >
      {query.data && <Expiry dataset={query.data} />}
      <Loaded query={query}>{() => version && <VersionDetails reference={`${name}@${version.version}`} version={version} />}</Loaded>
    </Page>
  );
}

function VersionDetails({ reference, version }: { reference: string; version: DatasetVersion }) {
  return (
    <>
      <Card title="Details">
        <Facts
          items={[
            ["Message", version.message && <span class="prose">{version.message}</span>],
            ["Added", <><Age ms={version.created_ms} />{version.principal && ` by ${version.principal}`}</>],
            ["Run", version.run && <RunLink run={version.run} />],
            ["Rows", version.captured && describeVersion(version)],
            ["Size", `${formatBytes(version.bytes)} in ${plural(version.files, "file")}`],
            ["Digest", <ShortHash hash={version.root} copy />],
          ]}
        />
      </Card>
      <LineageCard reference={`dataset://${reference}`} />
      {version.in_place && <Notice tone="idle">The data stays at <code>{version.in_place}</code>. The cluster stores only its manifest.</Notice>}
      <Card title="Contents" actions={!version.in_place && <CliCommand args={["datasets", "pull", reference, "--into", "DIR"]} />} flush>
        {version.in_place ? <InPlaceFiles reference={reference} /> : <FileBrowser key={reference} source={`dataset:${reference}`} />}
      </Card>
    </>
  );
}
