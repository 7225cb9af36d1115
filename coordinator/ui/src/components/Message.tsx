import { formatTime } from "../format";

function localizeTimes(text: string): string {
  return text.replace(/\d{4}-\d\d-\d\d[T ]\d\d:\d\d(:[\d.]+)?Z/g, (time, seconds?: string) => {
    const ms = Date.parse(time.replace(" ", "T"));
    return ms ? formatTime(ms, seconds !== undefined) : time;
  });
}

/** Shows a message of the coordinator, with its line breaks, what is in backticks as code, and its times in the local time zone. */
export function Message({ text }: { text: string }) {
  return <span class="message">{text.split(/`([^`\n]+)`/).map((part, index) => (index % 2 ? <code key={index}>{part}</code> : localizeTimes(part)))}</span>;
}
