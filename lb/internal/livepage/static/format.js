// Formats numbers and times.

export const formatNumber = new Intl.NumberFormat("en").format;
export const formatTime = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" }).format;
export const pluralize = (n, singular, plural) => `${formatNumber(n)} ${n === 1 ? singular : plural}`;

export function formatDuration(ms) {
  if (ms < 10) return `${+ms.toFixed(1)} ms`;
  if (ms < 1000) return `${Math.round(ms)} ms`;
  if (ms < 60000) return `${+(ms / 1000).toFixed(1)} s`;

  const seconds = Math.round(ms / 1000);
  const parts = seconds < 3600
    ? [[seconds / 60, "min"], [seconds % 60, "s"]]
    : [[seconds / 3600, "h"], [seconds % 3600 / 60, "min"]];
  return parts.filter(([n]) => n >= 1).map(([n, unit]) => `${formatNumber(Math.floor(n))} ${unit}`).join(" ");
}

// formatGap formats the time without a leader, which is a range if the balancer does not know when it began.
export function formatGap({ from, gap = 0, max_gap: maxGap }) {
  if (!from) return `at least ${formatDuration(gap)}`; // it began before the balancer started
  const [low, high] = [gap, maxGap || gap].map(formatDuration);
  return low === high ? low : `between ${low} and ${high}`;
}

const networkErrors = [
  [/deadline exceeded|i\/o timeout|timed out|handshake timeout/, "no response"],
  [/\bEOF$|connection reset|broken pipe|closed network connection/, "connection closed"],
  [/connection refused/, "connection refused"],
  [/no route to host|network is unreachable/, "host unreachable"],
];

// rootCause returns the last part of a chain of errors.
const rootCause = reason => reason.split(": ").at(-1);

// formatReason replaces a network error with plain words. Other reasons are already written for people.
export const formatReason = reason => networkErrors.find(([pattern]) => pattern.test(rootCause(reason)))?.[1] ?? reason;

// formatCause is like formatReason, but always leaves out the context.
export const formatCause = reason => rootCause(formatReason(reason));

// formatRate formats count as a per-second rate over the sample's interval, without rounding down to zero.
export function formatRate(count, sample) {
  return formatNumber(count && sample.span ? Math.max(1, Math.round(count * 1000 / sample.span)) : 0);
}
