// The proxies, with the failures that their applications have met in the last minute.

import { byId } from "./dom.js";
import { count } from "./format.js";
import { showLevel } from "./nodes.js";
import { Table, valueColumn } from "./table.js";

/** The worst comes first, and a proxy is in the first one that applies. */
const STATES = [
    { word: "overflowed", level: "critical", applies: (proxy) => proxy.dropped_removals > 0 && !proxy.tenant },
    { word: "overflowed", level: "warning", applies: (proxy) => proxy.dropped_removals > 0 },
    { word: "failing", level: "warning", applies: (proxy) => proxy.failed_reads + proxy.failed_writes > 0 },
    { word: "removing", level: "busy", applies: (proxy) => proxy.pending_removals > 0 },
    { word: "ok", level: "good", applies: () => true },
];

const rankOf = (proxy) => STATES.findIndex(({ applies }) => applies(proxy));

const COLUMNS = [
    valueColumn("Proxy", ({ name, tenant }) => (tenant ? `${name} (${tenant})` : name), "proxy"),
    { label: "State", className: "state", show: (cell, proxy) => showLevel(cell, STATES[rankOf(proxy)]) },
    valueColumn("Version", ({ version }) => version, "detail"),
    valueColumn("Connections", ({ connections }) => count(connections), "number detail"),
    valueColumn("Requests", ({ requests }) => count(requests), "number detail"),
    valueColumn("Failed reads", ({ failed_reads }) => count(failed_reads)),
    valueColumn("Failed writes", ({ failed_writes }) => count(failed_writes)),
    {
        ...valueColumn("To remove", ({ pending_removals }) => count(pending_removals), "number detail"),
        hint: "Keys whose set or delete has failed, and whose old values the proxy has yet to remove",
    },
];

export class Proxies {
    // Names can repeat, as when a proxy has just been restarted.
    #table = new Table(byId("proxies"), COLUMNS, { keyOf: ({ row }) => row });

    update({ proxies }) {
        byId("proxies-panel").hidden = proxies.length === 0;
        const worstFirst = proxies.toSorted((one, other) => rankOf(one) - rankOf(other));
        this.#table.update(worstFirst.map((proxy, row) => ({ ...proxy, row })));
    }
}
