/** Shows a message of the coordinator, with its line breaks, and with what is in backticks as code. */
export function Message({ text }: { text: string }) {
  return <span class="message">{text.split(/`([^`\n]+)`/).map((part, index) => (index % 2 ? <code key={index}>{part}</code> : part))}</span>;
}
