// Formats what a run has used, as the CLI does.

export function formatMoney(microsByCurrency: Record<string, number>): string {
  const amount = ([currency, micros]: [string, number]) => `${micros < 5000 ? "<0.01" : (Math.round(micros / 10_000) / 100).toFixed(2)} ${currency}`;
  return Object.entries(microsByCurrency).map(amount).join(" + ");
}

export function formatEnergy(joules: number | undefined): string {
  if (!joules) return "";
  if (joules < 1000) return `${Math.round(joules)} J`;
  return joules < 3_600_000 ? `${Math.round(joules / 1000)} kJ` : `${(joules / 3_600_000).toFixed(1)} kWh`;
}
