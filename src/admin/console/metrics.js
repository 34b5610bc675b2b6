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

const CONNECTIONS = {
    title: "Connections",
    text: count,
    tick: compact,
    lines: [
        { label: "open", value: field("connections") },
        { label: "limit", value: field("connections_max"), style: "limit" },
    ],
};

/** The charts with a line for each node, by the figure that they show. */
const BY_NODE = {
    connections: { ...CONNECTIONS, title: "Connections by node" },
    executed_per_s: { ...REQUESTS, title: "Executed per second by node" },
    p99_s: { ...LATENCY, title: "p99 latency by node" },
};

/** Further nodes get the same colours again, with dashed lines. */
const COLOURS = 6;

function chartByNode(figure, names) {
    const lines = names.map((name, at) => ({
        label: name,
        value: ({ by_node }) => by_node[name]?.[figure] ?? null,
        style: `series-${at % COLOURS} ${at < COLOURS ? "" : "dashed"}`,
    }));
    const chart = new Chart({ missing: "not reported", ...BY_NODE[figure], lines });
    chart.element.classList.add("by-node");
    return chart;
}

/** The nodes that were seen last, as many as can be told apart. */
function chartedNodes({ points }) {
    const names = new Set(points.toReversed().flatMap(({ by_node }) => Object.keys(by_node)));
    const latest = [...names].slice(0, 2 * COLOURS);
    return latest.sort((one, other) => one.localeCompare(other, "en", { numeric: true }));
}

const PAGES = {
    "main-charts": [REQUESTS, HIT_RATIO, LATENCY],
    "all-charts": [
        REQUESTS,
        LATENCY,
        HIT_RATIO,
        ERRORS,
        MEMORY,
        EVICTIONS,
        ITEMS,
        NODES,
        CONNECTIONS,
    ],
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
    #names = [];
    #chartsByNode = [];
    #now = null;

    update(report) {
        this.#now = totalsOf(report);
        for (const chart of this.#allCharts()) chart.showCurrent(this.#now);
    }

    showHistory(history) {
        this.#followNodes(chartedNodes(history));
        const marks = marksOf(history);
        for (const chart of this.#allCharts()) chart.showHistory({ ...history, marks });
    }

    #allCharts() {
        return [...this.#charts, ...this.#chartsByNode];
    }

    #followNodes(names) {
        if (names.join() === this.#names.join()) return;
        this.#names = names;
        for (const chart of this.#chartsByNode) chart.element.remove();
        const figures = names.length > 1 ? Object.keys(BY_NODE) : [];
        this.#chartsByNode = figures.map((figure) => chartByNode(figure, names));
        for (const chart of this.#chartsByNode) {
            byId("all-charts").append(chart.element);
            if (this.#now) chart.showCurrent(this.#now);
        }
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
