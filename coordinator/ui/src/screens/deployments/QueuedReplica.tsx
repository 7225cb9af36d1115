import { useRpc, type Deployment } from "../../api";
import { Message, Notice } from "../../components";
import { WaitDetails } from "../run/Explanation";

/** Says why a replica of the newest revision that has a queued one waits, and who holds what it needs. */
export function QueuedReplica({ deployment }: { deployment: Deployment }) {
  const target = deployment.revisions.toReversed().flatMap((it) => it.replicas).find((it) => it.state === "queued")?.task;
  const { data } = useRpc("Runs/Why", target ? { target } : null, { intervalMs: 10_000 });
  if (!target || data?.state !== "queued") return null;
  return (
    <Notice tone="idle">
      <p class="queued-replica">{target} waits: <Message text={data.sentence} /></p>
      <WaitDetails why={data} />
    </Notice>
  );
}
