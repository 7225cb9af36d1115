// Why a run failed. A run's summary does not say, so each row asks when it scrolls into view.

import { useEffect, useRef, useState } from "preact/hooks";
import { rpc, useQuery, type Run } from "../../api";
import { Message } from "../../components";
import { plural } from "../../format";
import { links } from "../../router";

async function loadFailures(name: string, signal: AbortSignal) {
  const { task_groups } = await rpc("Runs/Get", { run: name }, signal);
  return task_groups.filter(({ kind }) => kind === "failure");
}

/** Shows the exception or the reason of the run's first failed task, and until then the run's own reason. */
export function FailureCause({ run }: { run: Run }) {
  const element = useRef<HTMLSpanElement>(null);
  const [wasSeen, setSeen] = useState(false);
  useEffect(() => {
    const observer = new IntersectionObserver((entries) => entries.some((entry) => entry.isIntersecting) && setSeen(true));
    if (element.current) observer.observe(element.current);
    return () => observer.disconnect();
  }, []);
  const { data } = useQuery(wasSeen ? ["failure", run.uid, run.ended_ms] : null, (signal) => loadFailures(run.name, signal), { intervalMs: 0 });
  const first = data?.[0];
  const others = new Set(data?.map(({ cause }) => cause)).size - 1;
  const more = others > 0 ? `, and ${plural(others, "other cause")}` : "";
  const text = first?.cause ? (run.stages.length > 1 ? `${first.stage}: ` : "") + first.cause + more : run.reason;
  return <span ref={element} class="truncate run-note bad" title={text}><a href={links.run(run.name)}><Message text={text} /></a></span>;
}
