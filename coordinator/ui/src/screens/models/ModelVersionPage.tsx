// One version of a model: where it came from, its gate, its files, and what became of it.

import { useRpc, type ModelVersion } from "../../api";
import { FileBrowser } from "../../artifacts/FileBrowser";
import { Age, Card, CliCommand, Facts, Findings, Loaded, Message, Page, StateBadge } from "../../components";
import { formatBytes, plural } from "../../format";
import { links } from "../../router";
import { CheckSummaries } from "../gate/GateSummary";
import { parseRecord } from "../gate/record";
import { LineageCard } from "./Lineage";
import { VersionAliases } from "./ModelOverview";
import { HistoryCard, pairChips, RunLink, ShortHash, SLOW_POLL } from "./shared";

/** `selector` is a number or an alias. */
export function ModelVersionPage({ name, selector }: { name: string; selector: string }) {
  const query = useRpc("Models/GetModel", { name, selector }, SLOW_POLL);
  const version = query.data?.versions[0];
  return (
    <Page
      title={`Version ${version?.version ?? selector}`}
      crumbs={[{ label: "Models", href: links.model() }, { label: name, href: links.model(name) }]}
      badge={query.data && version && <><StateBadge state={version.standing} /><VersionAliases model={query.data} version={version.version} /></>}
      cli={["why", `${name}@${selector}`]}
    >
      <Findings findings={query.data?.findings ?? []} />
      <Loaded query={query}>{() => version && <VersionDetails name={name} version={version} />}</Loaded>
    </Page>
  );
}

function VersionDetails({ name, version }: { name: string; version: ModelVersion }) {
  const reference = `${name}@${version.version}`;
  const origin = useRpc("Runs/Lineage", { model: name, selector: String(version.version) }, SLOW_POLL);
  const record = parseRecord(origin.data?.gate_json ?? "");
  const git = origin.data?.git;
  return (
    <>
      <div class="columns">
        <Card title="Details">
          <Facts
            items={[
              ["Description", version.description && <span class="prose">{version.description}</span>],
              ["Tags", pairChips(version.tags)],
              ["Registered", <><Age ms={version.created_ms} />{version.principal && ` by ${version.principal}`}</>],
              ["Run", version.run && <RunLink run={version.run} />],
              ["Source", version.source],
              ["Commit", version.commit && <><ShortHash hash={version.commit} /> {git?.subject}{git?.dirty && " (with uncommitted changes)"}</>],
              ["Parameters", pairChips(origin.data?.params ?? version.tuned_params)],
              ["Size", version.files > 0 && `${formatBytes(version.bytes)} in ${plural(version.files, "file")}`],
              ["Digest", <ShortHash hash={version.root} copy />],
            ]}
          />
        </Card>
        {record && origin.data && (
          <Card title="Gate" actions={<a href={links.gate(origin.data.gate_task)}>{origin.data.gate_task}</a>} flush>
            <p class="version-verdict"><Message text={origin.data.gate_sentence} />{origin.data.approver && ` Approved by ${origin.data.approver}.`}</p>
            <CheckSummaries record={record} />
          </Card>
        )}
      </div>
      <LineageCard reference={`model://${reference}`} />
      <Card title="Contents" actions={<CliCommand args={["models", "pull", reference, "--into", "DIR"]} />} flush>
        <FileBrowser key={reference} source={`model:${reference}`} />
      </Card>
      <Loaded query={origin}>{({ events }) => <HistoryCard events={events} />}</Loaded>
    </>
  );
}
