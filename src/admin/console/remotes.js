// The other regions and the old fleet, with the invalidations that they have yet to get.

import { byId } from "./dom.js";
import { count, latency } from "./format.js";
import { showLevel } from "./nodes.js";
import { Table, valueColumn } from "./table.js";

const COLUMNS = [
    valueColumn("Remote", ({ name, server }) => (server ? `${name} at ${server}` : name), ""),
    {
        label: "State",
        className: "state",
        show: (cell, { error }) =>
            showLevel(cell, error ? { word: "down", level: "critical" } : { word: "up", level: "good" }),
    },
    valueColumn("Backlog", ({ backlog }) => count(backlog)),
    valueColumn("Lag", ({ lag_s }) => latency(lag_s)),
    valueColumn("Delivered", ({ delivered }) => count(delivered)),
    valueColumn("Inbound lag", ({ inbound_lag_s }) => latency(inbound_lag_s)),
];

export class Remotes {
    #table = new Table(byId("remotes"), COLUMNS, {
        keyOf: ({ name, server }) => `${name} ${server}`,
    });

    update({ remotes }) {
        byId("remotes-panel").hidden = remotes.length === 0;
        this.#table.update(remotes);
    }
}
