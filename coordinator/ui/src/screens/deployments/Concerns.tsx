// What is wrong with a deployment now.

import type { Deployment } from "../../api";
import { Age, Notice } from "../../components";
import { Message } from "../run/Explanation";
import { Pins } from "./Pins";
import { servingRevision } from "./rollout";
import { describeFailedRollouts, isUnhealthy } from "./status";

export function HealthNotices({ deployment }: { deployment: Deployment }) {
  const { name, health, health_reason, serving_revision } = deployment;
  const alarm = servingRevision(deployment)?.alarm;
  return (
    <>
      {isUnhealthy(deployment) && <Notice tone={health === "degraded" ? "warn" : "bad"}><b>{name} is {health}:</b> <Message text={health_reason} /></Notice>}
      {alarm && <Notice tone="bad"><b>Revision {serving_revision} raised an alarm</b> <Age ms={alarm.at_ms} />: <Message text={`${alarm.reason}; ${alarm.action}`} /></Notice>}
    </>
  );
}

/** Says why the newest release is not live, and why the next will wait. */
export function ReleaseNotices({ deployment }: { deployment: Deployment }) {
  const failures = describeFailedRollouts(deployment);
  return (
    <>
      {failures.length > 0 && <Notice>{failures.map((it) => <p key={it}><Message text={it} /></p>)}</Notice>}
      {deployment.production_differences.map((it) => <Notice key={it} tone={deployment.rollout ? "busy" : "warn"}><Message text={it} /></Notice>)}
      <Pins pins={deployment.pins} />
    </>
  );
}
