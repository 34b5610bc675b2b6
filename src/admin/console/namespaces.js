// The namespaces, with their memory and traffic summed over all nodes.

import { byId } from "./dom.js";
import { bytes, count, percent, rate } from "./format.js";
import { Table, valueColumn } from "./table.js";

const COLUMNS = [
    valueColumn("Namespace", ({ name }) => name, "node"),
    valueColumn("Prefix", ({ prefix }) => prefix ?? "", "detail"),
    valueColumn("Copies", ({ copies }) => copies, "detail"),
    valueColumn("Items", ({ items }) => count(items), "number detail"),
    valueColumn("Memory", ({ used_bytes, flash_bytes }) =>
        flash_bytes > 0 ? `${bytes(used_bytes)} + ${bytes(flash_bytes)} on flash` : bytes(used_bytes),
    ),
    valueColumn("Min", ({ min_bytes }) => bytes(min_bytes || null), "number detail"),
    valueColumn("Max", ({ max_bytes }) => bytes(max_bytes), "number detail"),
    valueColumn("Ops/s", ({ requests_per_s }) => rate(requests_per_s)),
    valueColumn("Hit ratio", ({ reads_per_s, hits_per_s }) => percent(reads_per_s > 0 ? hits_per_s / reads_per_s : null)),
    valueColumn("Evictions/s", ({ evictions_per_s }) => rate(evictions_per_s), "number detail"),
    valueColumn("Refusals/s", ({ refusals_per_s }) => rate(refusals_per_s), "number detail"),
];

/** Whether a namespace says anything that the totals of the cluster do not. */
const isInUse = ({ definition }) => definition !== "default";

export class Namespaces {
    #table = new Table(byId("namespaces"), COLUMNS, { keyOf: ({ name }) => name });

    update({ namespaces }) {
        byId("namespaces-panel").hidden = !namespaces.some(isInUse);
        this.#table.update(namespaces);
    }
}
