import type { Finding } from "../api";
import { Message } from "./Message";
import { Notice } from "./Notices";
import type { Tone } from "./StateBadge";

const TONES: Record<string, Tone> = { fail: "bad", warn: "warn" };

/** Shows what the coordinator found, in its order and its words. */
export function Findings({ findings }: { findings: Finding[] }) {
  return (
    <>
      {findings.map(({ level, text, remedy }) => (
        <Notice key={text} tone={TONES[level] ?? "idle"}>
          <Message text={text} />
          {remedy && <span class="advice"><Message text={remedy} /></span>}
        </Notice>
      ))}
    </>
  );
}
