// The charts of the whole cluster: what each one shows, and what is marked on all of them.

import { Chart } from "./chart.js";
import { byId } from "./dom.js";
import { bytes, compact, count, latency, percent, rate } from "./format.js";
import { hitRatio, totalsOf } from "./totals.js";

const field = (name) => (point) => point[name];

const REQUESTS = {
    title: "Requests per second",
    text: rate,
    tick: compact,
    lines: [{ label: "requests", value: field("requests_per_s") }],
};

const HIT_RATIO = {
    title: "Hit ratio",
    text: percent,
    top: 1,
    missing: "no reads",
    lines: [{ label: "hit ratio", value: hitRatio }],
};

const LATENCY = {
    title: "Latency",
    text: latency,
    least: 0.0001,
    missing: "no requests",
    lines: [
        { label: "p99", value: field("p99_s") },
        { label: "median", value: field("p50_s"), style: "second" },
    ],
};

const ERRORS = {
    title: "Errors per second",
    text: rate,
    tick: compact,
    lines: [{ label: "errors", value: field("errors_per_s"), style: "bad" }],
};

const MEMORY = {
    title: "Memory",
    text: bytes,
    unit: (value) => 1024 ** Math.floor(Math.log2(value) / 10),
    lines: [
        { label: "used", value: field("used_bytes") },
        { label: "limit", value: field("limit_bytes"), style: "limit" },
    ],
};

const EVICTIONS = {
    title: "Evictions per second",
    text: rate,
    tick: compact,
    lines: [{ label: "evictions", value: field("evictions_per_s") }],
};

const ITEMS = {
    title: "Items, including replicas",
    text: count,
    tick: compact,
    lines: [{ label: "items", value: field("items") }],
};

const NODES = {
    title: "Nodes",
    text: count,
    isStepped: true,
    lines: [
        { label: "up", value: field("nodes_up") },
        { label: "down", value: field("nodes_down"), style: "bad" },
    ],
};

const PAGES = {
    "main-charts": [REQUESTS, HIT_RATIO, LATENCY],
    "all-charts": [REQUESTS, LATENCY, HIT_RATIO, ERRORS, MEMORY, EVICTIONS, ITEMS, NODES],
};

const CHANGES = {
    joined: { word: "joined", level: "good" },
    rejoined: { word: "back", level: "good" },
    down: { word: "down", level: "critical" },
    stopped: { word: "stopped", level: "none" },
    left: { word: "left", level: "none" },
};

export class Metrics {
    #charts = Object.entries(PAGES).flatMap(([id, metrics]) => {
        const charts = metrics.map((metric) => new Chart(metric));
        byId(id).append(...charts.map((chart) => chart.element));
        return charts;
    });

    update(report) {
        const now = totalsOf(report);
        for (const chart of this.#charts) chart.showCurrent(now);
    }

    showHistory(history) {
        const marks = marksOf(history);
        for (const chart of this.#charts) chart.showHistory({ ...history, marks });
    }
}

/** Membership changes, and warnings such as a flush. A change covers the warnings about its node. */
function marksOf({ changes, events }) {
    const changed = changes.map(({ time_ms, node, kind }) => {
        const { word, level } = CHANGES[kind];
        return { time_ms, level, text: `${node} ${word}`, hasLabel: true };
    });
    const warned = events
        .filter(({ level, about }) => level !== "info" && !about)
        .map(({ time_ms, message }) => ({ time_ms, level: "warning", text: message }));
    return [...changed, ...warned];
}
