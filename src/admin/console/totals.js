// The figures of the whole cluster at this moment, and the row of them above the members.

import { byId, element, setText, showValue } from "./dom.js";
import { bytes, count, percent, plural } from "./format.js";
import { currentMembers, isDown, nameOf } from "./nodes.js";

/** The figures of a report, under the names that they have in a point of the history. */
export function totalsOf(report) {
    const members = currentMembers(report);
    const reports = members.map((member) => member.report).filter(Boolean);
    const sum = (value) => reports.reduce((total, report) => total + value(report), 0);
    const nodes_up = members.filter((member) => !isDown(member)).length;
    return {
        ...report.traffic,
        nodes: members.length,
        nodes_up,
        nodes_down: members.filter(({ state }) => state === "down").length,
        items: sum(({ items }) => items),
        used_bytes: sum(({ memory }) => memory.used_bytes),
        limit_bytes: sum(({ memory }) => memory.limit_bytes),
        connections: sum(({ connections }) => connections),
        connections_max: sum(({ connections_max }) => connections_max),
        by_node: Object.fromEntries(members.map((member) => [nameOf(member), figuresOf(member)])),
    };
}

const figuresOf = ({ report }) => report && { ...report, p99_s: report.traffic.p99_s };

/** The share of reads that found an item, or null without reads. */
export function hitRatio({ reads_per_s, hits_per_s }) {
    return reads_per_s > 0 ? hits_per_s / reads_per_s : null;
}

/** Each gives a `value`, a `note` below it, and a `level` if something is wrong, or null to be left out. */
const TOTALS = {
    "Nodes up": ({ nodes, nodes_up, nodes_down }, report) => ({
        value: `${count(nodes_up)} of ${count(nodes)}`,
        note: unusualStates(currentMembers(report)),
        level: nodes_down > 0 ? "critical" : null,
    }),
    "Fully replicated": (_, report) => replication(report),
    Memory: ({ used_bytes, limit_bytes }) => ({
        value: bytes(used_bytes),
        note: `${percent(used_bytes / limit_bytes) ?? "0%"} of ${bytes(limit_bytes)}`,
    }),
    Flash: (_, report) => flash(currentMembers(report)),
    Items: ({ items }) => ({ value: count(items), note: "including replicas" }),
    "Local reads": localReads,
};

function flash(members) {
    const files = members.map(({ report }) => report?.flash).filter(Boolean);
    if (files.length === 0) return null;
    const sum = (field) => files.reduce((total, file) => total + file[field], 0);
    return {
        value: bytes(sum("used_bytes")),
        note: `${percent(sum("used_bytes") / sum("limit_bytes"))} of ${bytes(sum("limit_bytes"))}`,
        level: files.some(({ fault }) => fault) ? "warning" : null,
    };
}

/** The share of reads that needed no other node, and the copies that answered them. */
function localReads(totals) {
    const { reads_per_s, forwarded_reads_per_s, replica_reads_per_s, mirror_reads_per_s } = totals;
    if (!(reads_per_s > 0)) return { value: null, note: "no reads" };
    const share = (per_s) => percent(Math.max(per_s, 0) / reads_per_s);
    return {
        value: share(reads_per_s - forwarded_reads_per_s),
        note: `${share(replica_reads_per_s)} by replicas, ${share(mirror_reads_per_s)} by mirrors`,
    };
}

/** `1 down, 2 joining` */
function unusualStates(members) {
    const states = members.map(({ state }) => state).filter((state) => state !== "serving");
    const counted = (state) => `${states.filter((other) => other === state).length} ${state}`;
    return [...new Set(states)].map(counted).join(", ") || "all serving";
}

function replication({ ring, copies, members, namespaces }) {
    if (!ring) return { value: null, note: "not in a cluster" };
    const { slots, slots_with_too_few_copies: lacking, slots_without_copy: lost } = ring;
    const value = percent(1 - lacking / slots);
    if (lost > 0) {
        return { value, note: `${percent(lost / slots)} have no live copy`, level: "critical" };
    }
    // A key cannot have more copies than there are nodes.
    const kept = Math.min(copies, members.filter((member) => member.copies_share > 0).length);
    const fewer = namespaces.filter((namespace) => kept > 1 && namespace.copies !== String(copies));
    const except = fewer.length > 0 ? `, except in ${plural(fewer.length, "namespace", "namespaces")}` : "";
    const note = `of keys have ${plural(kept, "copy", "copies")}${except}`;
    return { value, note, level: lacking > 0 ? "warning" : null };
}

export class Totals {
    #cells = Object.entries(TOTALS).map(([label, figure]) => {
        const value = element("dd", "value");
        const note = element("dd", "note");
        const whole = element("div", "", element("dt", "", label), value, note);
        byId("totals").append(whole);
        return { figure, whole, value, note };
    });

    update(report) {
        const totals = totalsOf(report);
        for (const cell of this.#cells) {
            const figure = cell.figure(totals, report);
            cell.whole.hidden = !figure;
            if (!figure) continue;
            const { value, note, level } = figure;
            showValue(cell.value, value, note);
            cell.value.dataset.level = level ?? "";
            setText(cell.note, note);
        }
    }
}
