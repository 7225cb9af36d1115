import { useEffect, useRef, useState } from "preact/hooks";
import { Icon } from "./Icon";

const TYPING_PAUSE_MS = 250;

/** A search field that reports its text after a pause in typing. `/` focuses a screen's first one. */
export function SearchInput({ label, value, onChange }: { label: string; value: string; onChange: (value: string) => void }) {
  const [draft, setDraft] = useState<string>();
  const latestOnChange = useRef(onChange);
  latestOnChange.current = onChange;
  useEffect(() => {
    if (draft === undefined) return;
    const timer = setTimeout(() => {
      latestOnChange.current(draft);
      setDraft((current) => (current === draft ? undefined : current));
    }, TYPING_PAUSE_MS);
    return () => clearTimeout(timer);
  }, [draft]);
  return (
    <label class="search">
      <Icon name="search" />
      <input type="search" aria-label={label} placeholder={label} spellcheck={false} value={draft ?? value} onInput={(event) => setDraft(event.currentTarget.value)} />
    </label>
  );
}
