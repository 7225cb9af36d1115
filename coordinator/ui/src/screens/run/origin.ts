// Describes where a run came from.

import type { Git, Trigger } from "../../api";

export function describeTrigger(trigger: Trigger): string {
  if (trigger.kind === "pull_request") return `pull request #${trigger.pull_request} into ${trigger.base_branch}${trigger.fork ? ", from a fork" : ""}`;
  if (trigger.data) return `${trigger.data}, ${trigger.kind === "alarm" ? "revision" : "version"} ${trigger.data_version}`;
  const ref = trigger.ref.replace(/^refs\/heads\//, "").replace(/^refs\/tags\//, "tag ");
  return `${trigger.kind} ${trigger.kind === "push" ? "of" : "on"} ${ref}`;
}

interface ForgeLinks {
  commit?: string;
  pullRequest?: string;
}

/** Returns links into GitHub or GitLab. The remote is a user's text, so no other host is linked. */
export function forgeLinks(git: Git | undefined, pullRequest: number): ForgeLinks {
  const remote = /^(?:https:\/\/|(?:ssh:\/\/)?git@)(github\.com|gitlab\.com)[:/]((?:\w[\w.-]*\/)+[\w-][\w.-]*?)(?:\.git)?\/?$/.exec(git?.remote ?? "");
  if (!git || !remote) return {};
  const [base, pulls] = remote[1] === "github.com" ? [`https://github.com/${remote[2]}`, "pull"] : [`https://gitlab.com/${remote[2]}/-`, "merge_requests"];
  return {
    commit: /^[\da-f]+$/.test(git.commit) ? `${base}/commit/${git.commit}` : undefined,
    pullRequest: pullRequest > 0 ? `${base}/${pulls}/${pullRequest}` : undefined,
  };
}
