import { useRpc, type Deployment } from "../../api";
import { Message, Notice } from "../../components";

/** Says why a replica of the newest revision that has a queued one waits, and who holds what it needs. */
export function QueuedReplica({ deployment }: { deployment: Deployment }) {
  const target = deployment.revisions.toReversed().flatMap((it) => it.replicas).find((it) => it.state === "queued")?.task;
  const { data } = useRpc("Runs/Why", target ? { target } : null, { intervalMs: 10_000 });
  if (!target || data?.state !== "queued") return null;

  const holders = data.holders.map(({ hidden, run, user }) => (hidden ? "another project" : user ? `${run} (${user})` : run));
  return (
    <Notice tone="idle">
      <p class="queued-replica">{target} waits: <Message text={data.sentence} /></p>
      {holders.length > 0 && <p>Held by {holders.join(", ")}{data.holders_omitted > 0 && `, and ${data.holders_omitted} more`}</p>}
    </Notice>
  );
}
