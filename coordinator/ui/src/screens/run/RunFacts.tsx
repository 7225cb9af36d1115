// The column beside a run's tasks: its parameters, data and origin.

import type { ComponentChildren } from "preact";
import type { Run } from "../../api";
import { Card, CopyButton, Facts, Message } from "../../components";
import { formatDuration, formatTime } from "../../format";
import { links } from "../../router";
import { CODE_SOURCE } from "./ArtifactsTab";
import { describeTrigger } from "./origin";
import { decisionFacts } from "./StageApproval";
import { sortedEntries } from "./tasks";
import { formatEnergy, formatMoney } from "./usage";

/** Links the first `model://NAME@N` or `dataset://NAME@N` in a text. */
function RegistryText({ text, version }: { text: string; version?: number }) {
  const match = /(model|dataset):\/\/([\w.-]+)(?:@([\w.-]+))?/.exec(text);
  if (!match) return <Message text={text} />;
  const [whole, kind, name, selector] = match;
  const href = (kind === "model" ? links.model : links.dataset)(name, { version: version ?? selector });
  return <>{text.slice(0, match.index)}<a href={href}>{whole}</a>{text.slice(match.index + whole.length)}</>;
}

export function RunFacts({ run }: { run: Run }) {
  const { git, trigger } = run;
  const params = sortedEntries(run.params);
  const data = [
    ...sortedEntries(run.pinned).map(([source, version]): [string, ComponentChildren] => [
      "Reads",
      <><RegistryText text={source} version={version} />{!source.endsWith(`@${version}`) && `, version ${version}`}</>,
    ]),
    ...sortedEntries(run.registered).map(([output, outcome]): [string, ComponentChildren] => [output, <RegistryText text={outcome} />]),
  ];
  const whyWithheld = trigger?.fork ? "a fork's run gets no secrets" : "not listed with `--branch-secret` for the repository";
  return (
    <aside class="stack">
      {params.length > 0 && (
        <Card title="Parameters"><Facts items={params.map(([name, value]) => [name, <code>{value || '""'}</code>])} /></Card>
      )}
      {data.length > 0 && <Card title="Data and models"><Facts items={data} /></Card>}
      <Card title="Details">
        <Facts
          items={[
            ["Reason", run.reason && <Message text={run.reason_label || run.reason} />],
            ["Submitted", formatTime(run.created_ms)],
            ["Ended", run.ended_ms > 0 && formatTime(run.ended_ms)],
            ["Trigger", trigger ? describeTrigger(trigger) : "manual"],
            ["Caused by", trigger?.causes.join(" → ")],
            ["Repository", trigger?.repository && `${trigger.repository}, ${trigger.file}`],
            ["Commit", git?.commit && <span class="run-copy"><code class="truncate" title={git.commit}>{git.commit}</code><CopyButton text={git.commit} label="Copy the commit" /></span>],
            ["Author", git?.author],
            ["Tag", git?.tag],
            ["Code", run.code_root && <a href={links.run(run.name, { tab: "artifacts", source: CODE_SOURCE })}>Browse the files</a>],
            ["Retry of", run.again && <a href={links.run(run.again)}>{run.again}</a>],
            ["Repeat of", run.repeats && <a href={links.run(run.repeats)}>{run.repeats}</a>],
            ["Approved by", trigger?.approver],
            ...decisionFacts(run),
            ["Changed gates", trigger?.changed_gates.join(", ")],
            ["Changed test", trigger?.changed_tests.join(", ")],
            ["Withheld secrets", !!trigger?.withheld_secrets.length && <Message text={`${trigger.withheld_secrets.join(", ")} (${whyWithheld})`} />],
            ["Promotion", run.no_promote && <Message text={`skipped: ${run.no_promote}`} />],
            ["GPU time", formatDuration(run.device_ms)],
            ["CPU time", formatDuration(run.cpu_ms)],
            ["Energy", formatEnergy(run.energy_joules)],
            ["Cost", formatMoney(run.cost_micros)],
          ]}
        />
      </Card>
    </aside>
  );
}
