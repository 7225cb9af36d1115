import type { ComponentChildren } from "preact";
import type { Run } from "../../api";
import { Age, Elapsed, Icon } from "../../components";
import { formatDuration } from "../../format";
import { links } from "../../router";
import { describeTrigger, forgeLinks } from "./origin";
import { RunTags } from "./RunTags";
import { runTimes, sortedEntries } from "./tasks";
import { formatMoney } from "./usage";

function ForgeLink({ url, children }: { url: string | undefined; children: ComponentChildren }) {
  return url ? <a href={url} target="_blank" rel="noopener noreferrer">{children}</a> : <>{children}</>;
}

/** The change that a run tests, who started it, and what it has used. */
export function Headline({ run }: { run: Run }) {
  const { git, trigger } = run;
  const forge = forgeLinks(git, trigger?.pull_request ?? 0);
  const cost = formatMoney(run.cost_micros);
  const times = runTimes(run);
  const params = sortedEntries(run.params).map(([name, value]) => `${name}=${value}`).join(" ");
  return (
    <>
      {run.title && <p class="run-subject"><b>{run.title}</b></p>}
      {run.command && <p class="run-subject"><code>{run.command}</code></p>}
      {git?.subject && <p class="run-subject">{git.subject}</p>}
      <ul class="run-meta">
        {Object.keys(run.tags).length > 0 && <li><RunTags run={run} /></li>}
        {git?.branch && <li><Icon name="branch" /> {git.branch}</li>}
        {git?.commit && (
          <li>
            <ForgeLink url={forge.commit}><code title={git.commit}>{git.commit.slice(0, 8)}</code></ForgeLink>
            {git.dirty && <span class="warn"> with uncommitted changes</span>}
          </li>
        )}
        {run.experiment && <li class="warn" title={run.experiment}>experiment</li>}
        {trigger && <li><ForgeLink url={forge.pullRequest}>{describeTrigger(trigger)}</ForgeLink></li>}
        {run.reuses && <li>reuses results of <a href={links.run(run.reuses)}>{run.reuses}</a></li>}
        {run.resumed_from && <li>resumed from <a href={links.run(run.resumed_from)}>{run.resumed_from}</a></li>}
        <li>by {run.principal}, <Age ms={run.created_ms} /></li>
        {times.startedMs > 0 && times.endedMs !== times.startedMs && <li class="run-duration"><Icon name="clock" /> <Elapsed {...times} /></li>}
        {run.device_ms > 0 && <li>{formatDuration(run.device_ms)} of GPU time</li>}
        {cost && <li>{cost}</li>}
        {params && <li class="truncate grow run-params" title={params}><code>{params}</code></li>}
      </ul>
    </>
  );
}
