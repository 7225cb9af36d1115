// The buttons that change a run.

import { rpc, type Run, type Trigger } from "../../api";
import { ActionButton, Notice } from "../../components";
import { links, navigate } from "../../router";
import { startWarnings } from "./startWarnings";
import { isFinal } from "./tasks";

export function RunActions({ run }: { run: Run }) {
  // The keys close an open dialog when its action is replaced by the other.
  if (isFinal(run)) return canRetry(run) ? <RetryButton key="retry" run={run} /> : null;
  return (
    <ActionButton
      key="cancel"
      label="Cancel run"
      title={`Cancel ${run.name}?`}
      role="submitter"
      kind="danger"
      reason="optional"
      cli={(reason) => ["cancel", run.name, ...(reason ? [`--reason=${reason}`] : [])]}
      perform={(reason) => rpc("Runs/Cancel", { run: run.name, reason })}
    >
      Running tasks get their stage's grace period to stop. You can retry the run later.
    </ActionButton>
  );
}

export function canRetry(run: Run): boolean {
  return isFinal(run) && run.state !== "succeeded";
}

export function RetryButton({ run, stage = "" }: { run: Run; stage?: string }) {
  const target = stage ? `${run.name}/${stage}` : run.name;
  const retry = async () => {
    const response = await rpc("Runs/Retry", { run: run.name, stage });
    const name = response.run || run.name;
    startWarnings.set({ run: name, warnings: response.warnings });
    navigate(links.run(name), { replace: name === run.name });
  };
  return (
    <ActionButton label={stage ? "Retry stage" : "Retry"} title={`Retry ${target}?`} role="submitter" cli={() => ["retry", target]} perform={retry}>
      {stage ? "The tasks that did not succeed, in this stage and in those that need it," : "The tasks that did not succeed"} run again with the
      original code and parameters. To include a fix, start a new run.
    </ActionButton>
  );
}

function changedGates({ changed_gates, changed_tests }: Trigger): string {
  return [...changed_gates, ...changed_tests.map((change) => `the test of ${change}`)].join(", ");
}

export function describeApprovalRequest(trigger: Trigger): string {
  return trigger.awaits_approval ? "This run from a fork needs an operator's approval" : `This pull request changes gates: ${changedGates(trigger)}`;
}

/** Asks for an operator's approval of a fork's commit, or of a pull request's change to its gates. */
export function ApprovalRequest({ run }: { run: Run }) {
  const { trigger } = run;
  if (!trigger?.awaits_approval && !trigger?.awaits_gate_approval) return null;
  return (
    <Notice>
      <div class="row">
        <div class="grow">
          <h2>{describeApprovalRequest(trigger)}</h2>
          <p>{trigger.awaits_approval ? "Nothing runs until then." : "The commit's status stays pending until an operator approves the change."}</p>
        </div>
        <ApproveRunButton run={run} trigger={trigger} />
      </div>
    </Notice>
  );
}

export function ApproveRunButton({ run: { name, git }, trigger }: { run: Run; trigger: Trigger }) {
  const commit = <code>{git?.commit.slice(0, 8)}</code>;
  const [label, title] = trigger.awaits_approval ? ["Approve run", `Approve ${name}?`] : ["Approve gate changes", `Approve the gates of ${name}?`];
  const approve = () => rpc("Repositories/ApproveRun", { run: name });
  // The key closes the dialog if another operator approves first, so that it cannot approve the gates instead.
  return (
    <ActionButton key={label} label={label} title={title} role="operator" kind="primary" cli={() => ["approve", name]} perform={approve}>
      {trigger.awaits_approval
        ? <>The code of commit {commit} will run on your nodes, without secrets. Read the change first.</>
        : <>This accepts the changes to {changedGates(trigger)} in commit {commit}. A later commit needs its own approval.</>}
    </ActionButton>
  );
}
