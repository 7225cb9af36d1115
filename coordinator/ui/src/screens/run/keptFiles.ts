// Names the files that a task has kept besides its outputs.

import type { KeptFiles, Task } from "../../api";
import { entryOf, formatBytes, plural } from "../../format";
import { shortKey } from "./tasks";

interface KeptKind {
  label: string;
  explanation?: string;
  /** The flag of `artifacts get` that selects the kind. */
  flag?: string;
}

const KINDS: Record<string, KeptKind> = {
  partial: {
    label: "partial output",
    explanation: "The attempt did not succeed, so these files may be incomplete. No later stage, gate or cache uses them.",
    flag: "--partial",
  },
  undeclared: { label: "other files", explanation: "The stage wrote these files outside its outputs. No later stage or gate uses them." },
  checkpoint: { label: "checkpoint", flag: "--checkpoint" },
  changes: { label: "changed files", explanation: "These are the files that were created or changed in the shell." },
  wandb: { label: "W&B runs", explanation: "Download these offline runs to upload them with `wandb sync`.", flag: "--wandb" },
  tensorboard: { label: "TensorBoard files", explanation: "Download these files to see their images and audio with `tensorboard --logdir`.", flag: "--tensorboard" },
  logged_model: { label: "logged model", flag: "--logged-models" },
};

export interface KeptEntry {
  /** The value of the URL parameter `source`. */
  key: string;
  name: string;
  /** Such as `partial output`. */
  kindLabel: string;
  explanation: string;
  /** The attempt and, in a gang, the worker, such as `train.2` or `train.2:1`. Another run's attempt has its whole key. */
  origin: string;
  files: KeptFiles;
}

/** Returns a task's kept files, newest attempt first. */
export function keptEntries(task: Task): KeptEntry[] {
  const gangs = new Set(task.attempts.filter(({ workers }) => workers.length > 1).map(({ key }) => key));
  const seen = new Map<string, number>();
  // Models may share a name. They are numbered from the oldest, so that a link outlasts later ones.
  const oldestFirst = task.kept.toSorted((a, b) => a.saved_ms - b.saved_ms);
  const keys = new Map(oldestFirst.map((files) => {
    const key = `${files.kind}:${files.attempt || task.key}:${files.rank}:${files.name}`;
    const count = (seen.get(key) ?? 0) + 1;
    seen.set(key, count);
    return [files, count > 1 ? `${key}:${count}` : key];
  }));

  return task.kept.map((files) => {
    const { label = files.kind, explanation = "" } = entryOf(KINDS, files.kind) ?? {};
    const attempt = isOwn(task, files.attempt) ? shortKey(files.attempt) : files.attempt || shortKey(task.key);
    const origin = attempt + (gangs.has(files.attempt) ? `:${files.rank}` : "");
    return { key: keys.get(files) ?? "", name: files.name || files.kind, kindLabel: label, explanation, origin, files };
  });
}

/** Returns text such as `1.2 MB, 3 files`, or why there is nothing to open. */
export function describeKeptSize({ root, bytes, files, expired }: KeptFiles): string {
  if (expired !== undefined) return "expired";
  if (!root) return "not kept";
  return formatBytes(bytes) + (files > 0 ? `, ${plural(files, "file")}` : "");
}

/** Returns the arguments of the `runyard` command that downloads the files. */
export function downloadArguments(task: Task, { kind, name, attempt }: KeptFiles): string[] {
  const flag = entryOf(KINDS, kind)?.flag;
  // A name that would be read as a flag is left out.
  const names = /^[^-]/.test(name) ? [name] : [];
  return ["artifacts", "get", isOwn(task, attempt) ? attempt : task.key, ...(flag ? [...names, flag] : kind === "undeclared" ? names : [])];
}

/** A cached task has the logged models and undeclared files of another run's attempt. */
function isOwn(task: Task, attempt: string): boolean {
  return attempt.startsWith(`${task.key}.`);
}
