// Fetches the history that the node has recorded, for the time range that the user picks.

import { request } from "./api.js";
import { element, setText } from "./dom.js";
import { time } from "./format.js";
import { consoleLink } from "./nodes.js";

const RANGES = [
    { name: "hour", span_ms: 3_600_000 },
    { name: "day", span_ms: 86_400_000 },
];

/** The node adds a point this often. */
const REFRESH_MS = 10_000;

/** A shorter history is stretched over the whole chart, but never to less than this. */
const SPAN_MIN_MS = 120_000;

/** Another node is suggested if its history is longer by at least this much. */
const LONGER_S = 600;

export class History {
    #onUpdate;
    #range = RANGES[0];
    #report = null;
    #fetched = null;

    /** `onUpdate` gets a `HistoryReport` with its `range`, and the `from_ms` at which charts begin. */
    constructor(onUpdate) {
        this.#onUpdate = onUpdate;
        for (const group of document.querySelectorAll(".ranges")) {
            group.role = "group";
            group.ariaLabel = "Time range";
            group.append(...RANGES.map((range) => this.#button(range)));
        }
    }

    /** Fetches the history again if it is old, or if the report shows that something happened. */
    async update(report) {
        this.#report = report;
        const range = this.#range;
        const states = report.members.map(({ state }) => state);
        const state = JSON.stringify([range.name, report.health, report.events[0], states]);
        if (state === this.#fetched?.state && Date.now() - this.#fetched.at < REFRESH_MS) return;
        const fetched = { state, at: Date.now() };
        this.#fetched = fetched;
        // If the node is not responding, the page already says so. The next report tries again.
        const history = await request(`v1/history/${range.name}`).catch(() => null);
        if (fetched !== this.#fetched) return;
        if (history) this.#show(history, range);
        else this.#fetched = null;
    }

    #show(history, { name, span_ms }) {
        const { now_ms, points } = history;
        const uptime_s = askedNode(this.#report)?.report?.uptime_s ?? Infinity;
        const recorded_ms = Math.max(uptime_s * 1000, now_ms - (points[0]?.time_ms ?? now_ms));
        const from_ms = now_ms - Math.min(Math.max(recorded_ms, SPAN_MIN_MS), span_ms);
        const isShort = recorded_ms < span_ms;
        for (const note of document.querySelectorAll(".history-note")) {
            if (isShort) explainStart(note, this.#report, now_ms - recorded_ms, uptime_s);
            else setText(note, "");
        }
        this.#onUpdate({ ...history, range: name, from_ms });
    }

    #button(range) {
        const button = element("button", "", `Last ${range.name}`);
        button.type = "button";
        button.dataset.range = range.name;
        button.ariaPressed = String(range === this.#range);
        button.addEventListener("click", () => {
            this.#range = range;
            for (const other of document.querySelectorAll("[data-range]")) {
                other.ariaPressed = String(other.dataset.range === range.name);
            }
            this.update(this.#report);
        });
        return button;
    }
}

const askedNode = ({ members, node_id }) => members.find((member) => member.node_id === node_id);

/** Says why the history is shorter than the range, and which node has more of it. */
function explainStart(note, report, start_ms, uptime_s) {
    const [oldest] = report.members
        .filter((member) => member.admin && member.report?.uptime_s > uptime_s + LONGER_S)
        .sort((one, other) => other.report.uptime_s - one.report.uptime_s);
    const parts = [`Since ${report.name} started (${time(start_ms, "minutes")}).`];
    if (oldest) parts.push(" ", consoleLink(oldest), " has a longer history.");
    const text = parts.map((part) => part.textContent ?? part).join("");
    if (note.textContent !== text) note.replaceChildren(...parts);
}
