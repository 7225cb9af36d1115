// Why a replica that runs is not ready yet, with the end of its log.

import type { Deployment } from "../../api";
import { Card, Message } from "../../components";
import { plural } from "../../format";
import { LogTail } from "../../logs/LogTail";
import { links } from "../../router";

const LOG_LINES = 12;

/** Shows one starting replica of the newest revision that has any. */
export function StartingReplica({ deployment }: { deployment: Deployment }) {
  const [first, ...others] = deployment.revisions.toReversed().flatMap((it) => it.replicas).filter((it) => it.starting_server);
  if (!first?.starting_server) return null;
  const { worker, last_probe, is_slow } = first.starting_server;
  return (
    <Card title={`${first.task} is not ready yet`} actions={<a class="button" href={links.logs(worker)}>Open the log</a>}>
      <div class="stack">
        <p class={is_slow ? undefined : "muted"}><Message text={last_probe} /></p>
        <LogTail worker={worker} count={LOG_LINES} />
        {others.length > 0 && <p class="muted">Also starting: {plural(others.length, "more replica")}.</p>}
      </div>
    </Card>
  );
}
