// What the nodes have logged: the latest events on the overview, and all of them with a filter.

import { byId, setText } from "./dom.js";
import { count, time } from "./format.js";
import { showLevel } from "./nodes.js";
import { Table, valueColumn } from "./table.js";

const LEVELS = { info: "none", warning: "warning", error: "critical" };

const RECENT_EVENTS = 5;

const COLUMNS = [
    valueColumn("Time", ({ time_ms }) => time(time_ms), "time"),
    {
        label: "Level",
        show: (cell, { level }) => showLevel(cell, { word: level, level: LEVELS[level] }),
    },
    { label: "Event", className: "message", show: (cell, { message }) => setText(cell, message) },
    valueColumn("Logged by", loggedBy, "logged-by"),
];

function loggedBy({ logged_by, logged_by_others }) {
    const nodes = logged_by.length + logged_by_others;
    return nodes > 3 ? `${count(nodes)} nodes` : logged_by.toSorted().join(", ");
}

const keyOf = ({ time_ms, logged_by, message }) => `${time_ms} ${logged_by[0]} ${message}`;

export class Events {
    #events = [];
    #recent = new Table(byId("recent-events"), COLUMNS, {
        keyOf,
        empty: "Nothing has happened in this time range.",
    });
    #all = new Table(byId("events"), COLUMNS, { keyOf, empty: "No events match.", rows: 50 });

    constructor() {
        byId("filter").addEventListener("input", () => this.#showMatching());
        byId("filter").addEventListener("submit", (event) => event.preventDefault());
    }

    showHistory({ events }) {
        this.#events = events.toReversed();
        this.#recent.update(this.#events.slice(0, RECENT_EVENTS));
        this.#showMatching();
    }

    #showMatching() {
        const levels = Object.keys(LEVELS);
        const least = levels.indexOf(byId("filter").elements.level.value);
        const text = byId("filter-text").value.trim().toLowerCase();
        const matches = ({ level, logged_by, message }) =>
            levels.indexOf(level) >= least &&
            `${logged_by.join(" ")} ${message}`.toLowerCase().includes(text);
        this.#all.update(this.#events.filter(matches));
    }
}
