// The charts. They share a time axis, and their legends show the values at the selected time. A chart
// or legend entry is hidden if its label is empty.

import { byId, element, setText, svgElement } from "./dom.js";
import { formatDuration, formatNumber, formatTime } from "./format.js";
import { historyMillis, leaderNoun, maxSilence, model } from "./model.js";

const charts = [
  {
    label: () => model.balancer.tcp ? "New connections per second" : "Operations per second",
    height: 110,
    series: [
      { className: "read", label: () => model.balancer.tcp ? "to replicas" : "reads", value: s => s.reads * 1000 / s.span },
      { className: "write", label: () => model.balancer.tcp ? "to the primary" : "writes", value: s => s.writes * 1000 / s.span },
      { className: "error", label: () => "failed", value: s => s.errors * 1000 / s.span },
      { className: "wait", label: () => model.samples.some(s => s.refused) ? "refused" : "", value: s => s.refused * 1000 / s.span },
    ],
  },
  {
    label: () => model.balancer.tcp ? "" : "Slowest response each second",
    height: 110,
    logScale: true,
    format: millis => millis ? formatDuration(millis) : "–", // zero means that there were no requests
    series: [
      { className: "read", label: () => "reads", value: s => s.slowest_read },
      { className: "write", label: () => "writes", value: s => s.slowest_write },
    ],
  },
  {
    label: () => `Waited for a ${leaderNoun()}`,
    height: 48,
    series: [
      { className: "wait", label: () => "waited", value: s => s.held },
      { className: "write", label: () => model.state.kind === "dengine" ? "retried" : "", value: s => s.replays },
    ],
  },
];
let selectedTime = null; // if null, follow the latest sample

for (const chart of charts) {
  chart.svg = svgElement("svg", { height: chart.height });
  chart.title = element("strong");
  chart.legend = chart.series.map(s => element("span", s.className, "", element("b"))); // label, then value
  chart.container = element("div", "chart", element("div", "legend", chart.title, ...chart.legend), chart.svg);
  byId("charts").append(chart.container);
}

const axis = element("div", "axis", element("span"), element("span"));
byId("charts").append(axis);

// niceCeiling rounds value up to 1, 2 or 5 times a power of ten.
function niceCeiling(value) {
  const magnitude = 10 ** Math.floor(Math.log10(value));
  return [1, 2, 5, 10].find(n => n * magnitude >= value) * magnitude;
}

// axisMillis returns the length of the time axis. It extends back to the first sample, or at least a minute.
const axisMillis = () => Math.min(historyMillis, Math.max(60000, model.state.at - model.samples[0]?.at));

const showsPresent = () => model.live && !selectedTime;
const selectedSample = () => selectedTime && model.samples.find(s => s.at >= selectedTime) || model.samples.at(-1);

// plot returns the shapes of a line through the samples, with a gap where samples are missing or
// y is null. A sample between two gaps is drawn as a dot.
function plot(className, x, y) {
  const runs = [];
  let last = null;
  for (const s of model.samples) {
    if (y(s) === null) {
      last = null;
      continue;
    }
    if (!last || s.at - last.at > maxSilence) runs.push([]);
    runs.at(-1).push([x(s).toFixed(1), y(s).toFixed(1)]);
    last = s;
  }

  const path = svgElement("path", { class: className, d: runs.map(run => `M${run.join("L")}`).join("") });
  const dots = runs.filter(run => run.length === 1).map(([[cx, cy]]) => svgElement("circle", { class: className, cx, cy, r: 3 }));
  return [path, ...dots];
}

export function renderCharts() {
  const width = byId("charts").clientWidth - 40;
  const sample = model.state && selectedSample();
  byId("charts").classList.toggle("empty", !sample);
  if (!sample || width <= 0) return;

  const x = time => width * (1 + (time - model.state.at) / axisMillis());
  const leaderChanges = model.events.filter(e => e.kind === "leader" && e.from && e.at > model.state.at - axisMillis());
  for (const chart of charts) {
    drawChart(chart, width, x, leaderChanges);
    renderLegend(chart, sample);
  }
  labelLeaderChanges(leaderChanges, x);

  setText(axis.firstChild, formatTime(model.state.at - axisMillis()));
  setText(axis.lastChild, model.live ? "now" : formatTime(model.state.at));
  setText(byId("selected-time"), showsPresent() ? "" : `at ${formatTime(sample.at)}`);
  if (document.activeElement !== byId("charts")) updateAriaValue(sample);
}

// drawChart redraws one chart's SVG. x maps a time to a horizontal position.
function drawChart(chart, width, x, leaderChanges) {
  const { height, logScale, series } = chart;
  const min = logScale ? 0.1 : 0;
  const max = niceCeiling(Math.max(logScale ? 10 : 4, ...series.flatMap(({ value }) => model.samples.map(value))));
  const y = v => height - height * (logScale ? Math.log(Math.max(v, min) / min) / Math.log(max / min) : v / max);
  const ticks = logScale ? [1, 10, 100, 1000, 10000].filter(v => v <= max) : [0, max];

  const verticalLine = (className, time) => svgElement("line", { class: className, x1: x(time), x2: x(time), y1: 0, y2: height });
  const plotSeries = ({ className, value }) => plot(className, s => x(s.at), s => logScale && !value(s) ? null : y(value(s)));
  chart.svg.replaceChildren(
    ...ticks.map(v => svgElement("line", { class: "grid", x1: 0, x2: width, y1: y(v), y2: y(v) })),
    ...leaderChanges.map(e => verticalLine("mark", e.at)),
    ...series.filter(({ value }) => model.samples.some(value)).flatMap(plotSeries),
    // Draw the tick labels after the series so that they appear on top.
    ...ticks.filter(v => v).map(v => svgElement("text", { x: 0, y: y(v) + 12 }, chart.format?.(v) ?? formatNumber(v))),
    ...(selectedTime ? [verticalLine("cursor", selectedSample().at)] : []),
  );
}

function renderLegend(chart, sample) {
  setText(chart.title, chart.label());
  chart.container.hidden = !chart.label();

  const format = chart.format ?? (v => formatNumber(Math.round(v)));
  chart.series.forEach(({ label, value }, i) => {
    const entry = chart.legend[i];
    entry.hidden = !label();
    setText(entry.firstChild, `${label()} `);
    setText(entry.lastChild, format(value(sample)));
  });
}

// labelLeaderChanges labels each marker with the old and new leader. It works from newest to oldest
// and omits labels that would overlap.
function labelLeaderChanges(changes, x) {
  const svg = charts[0].svg;
  const tickLabelWidth = Math.max(...Array.from(svg.querySelectorAll("text"), t => t.getComputedTextLength()));

  let rightLimit = Infinity;
  for (const e of changes.toReversed()) {
    const end = x(e.at) - 5;
    const label = svgElement("text", { class: "name", x: end, y: 11, "text-anchor": "end" }, `${e.from} → ${e.node}`);
    svg.append(label);

    const start = end - label.getComputedTextLength();
    if (end > rightLimit || start < tickLabelWidth + 5) label.remove();
    else rightLimit = start - 5;
  }
}

// updateAriaValue exposes a sample's values to screen readers.
function updateAriaValue(sample) {
  const legendText = chart => chart.legend.filter(entry => !entry.hidden).map(entry => entry.textContent).join(", ");
  const summaries = charts.filter(chart => chart.label()).map(chart => `${chart.label()}: ${legendText(chart)}`);

  const slider = byId("charts");
  slider.setAttribute("aria-valuenow", Math.round((sample.at - model.state.at) / 1000));
  slider.setAttribute("aria-valuetext", `${showsPresent() ? "now" : formatTime(sample.at)}. ${summaries.join(". ")}`);
}

// selectTime moves the cursor. If time is null or past the last sample, the charts follow the live data.
function selectTime(time) {
  const live = time === null || !model.samples.length || time >= model.samples.at(-1).at;
  selectedTime = live ? null : Math.max(time, model.samples[0].at);
  renderCharts();
}

// How many seconds each key moves the cursor.
const keySteps = { ArrowLeft: -1, ArrowDown: -1, ArrowRight: 1, ArrowUp: 1, PageDown: -30, PageUp: 30, Home: -300, End: 300 };

byId("charts").addEventListener("pointermove", e => {
  const box = charts[0].svg.getBoundingClientRect();
  selectTime(model.state && model.state.at - axisMillis() * (1 - (e.clientX - box.left) / box.width));
});
byId("charts").addEventListener("pointerleave", () => selectTime(null));
byId("charts").addEventListener("keydown", e => {
  const step = keySteps[e.key];
  if (!step || !model.state) return;

  e.preventDefault();
  selectTime((selectedTime ?? model.samples.at(-1)?.at ?? model.state.at) + step * 1000);
  const sample = selectedSample();
  if (sample) updateAriaValue(sample);
});
new ResizeObserver(renderCharts).observe(byId("charts"));
