// Why a run failed. A run's summary does not say, so each row asks when it scrolls into view.

import { useEffect, useRef, useState } from "preact/hooks";
import { rpc, useQuery, type Run } from "../../api";
import { EXCEPTION_LINES, lastException } from "../../logs/exception";
import { readLogLines } from "../../logs/hooks";
import { links } from "../../router";
import { findFailures } from "../run/findings";

/** How long after the end of a run its last log lines may still arrive. */
const SEALING_MS = 30_000;

async function loadCause(name: string, signal: AbortSignal) {
  const [failure] = findFailures(await rpc("Runs/Get", { run: name }, signal));
  if (!failure) return { text: "" };
  const { stage, task, target } = failure;
  const { reason, reason_kind } = task ?? stage;
  // A timeout or a lack of memory explains more than the exception that it provoked.
  if (reason_kind !== "exit_status") return { stage: stage.name, text: reason };
  const { log, first_failure } = await rpc("Runs/Why", { target }, signal);
  const readTail = async () => (await readLogLines(log, -EXCEPTION_LINES, EXCEPTION_LINES, signal, "failure")).lines.filter(({ server }) => !server).map(({ text }) => text);
  // The log may have expired.
  const lines = first_failure?.lines.length ? first_failure.lines : await readTail().catch(() => []);
  return { stage: stage.name, text: lastException(lines) ?? reason, log };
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
  const intervalMs = Date.now() - run.ended_ms < SEALING_MS ? 3000 : 0;
  const { data } = useQuery(wasSeen ? ["failure", run.uid, run.ended_ms] : null, (signal) => loadCause(run.name, signal), { intervalMs });
  const text = data?.text ? (run.stages.length > 1 ? `${data.stage}: ` : "") + data.text : run.reason;
  return <span ref={element} class="truncate run-note bad" title={text}>{data?.log ? <a href={links.logs(data.log)}>{text}</a> : text}</span>;
}
