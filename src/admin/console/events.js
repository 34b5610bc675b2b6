// What the nodes have logged: the latest events on the overview, and all of them with a filter.

import { byId, setText } from "./dom.js";
import { count, time } from "./format.js";
import { showLevel } from "./nodes.js";
import { Table, valueColumn } from "./table.js";

const LEVELS = { info: "none", warning: "warning", error: "critical" };

const RECENT_EVENTS = 5;

/** An event is a repeat if it is the same as one of the last two rows, and this close to it. */
const REPEAT_MS = 300_000;

const COLUMNS = [
    valueColumn("Time", ({ time_ms }) => time(time_ms), "time"),
    {
        label: "Level",
        show: (cell, { level }) => showLevel(cell, { word: level, level: LEVELS[level] }),
    },
    { label: "Event", className: "message", show: (cell, event) => setText(cell, textOf(event)) },
    valueColumn("Logged by", loggedBy, "logged-by"),
];

function textOf({ message, times, first_ms }) {
    return times > 1 ? `${message} (${count(times)} times since ${time(first_ms)})` : message;
}

/** The events, latest first, with one row for those that keep repeating. */
function foldRepeats(events) {
    const rows = [];
    for (const event of events.toReversed()) {
        const isSame = (row) =>
            row.message === event.message &&
            loggedBy(row) === loggedBy(event) &&
            row.first_ms - event.time_ms <= REPEAT_MS;
        const row = rows.slice(-2).find(isSame);
        if (row) Object.assign(row, { times: row.times + 1, first_ms: event.time_ms });
        else rows.push({ ...event, times: 1, first_ms: event.time_ms });
    }
    return rows;
}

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
        this.#events = foldRepeats(events);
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
