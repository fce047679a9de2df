// Formats numbers and times.

export const formatNumber = new Intl.NumberFormat("en").format;
export const formatTime = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" }).format;
export const pluralize = (n, singular, plural) => `${formatNumber(n)} ${n === 1 ? singular : plural}`;

export function formatDuration(ms) {
  if (ms < 10) return `${+ms.toFixed(1)} ms`;
  if (ms < 1000) return `${Math.round(ms)} ms`;
  if (ms < 60000) return `${+(ms / 1000).toFixed(1)} s`;
  if (ms < 2 * 3600000) return `${Math.round(ms / 60000)} min`;
  return `${formatNumber(Math.round(ms / 3600000))} h`;
}

// formatRate formats count as a per-second rate over the sample's interval, without rounding down to zero.
export function formatRate(count, sample) {
  return formatNumber(count && sample.span ? Math.max(1, Math.round(count * 1000 / sample.span)) : 0);
}
