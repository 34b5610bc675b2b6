// The health of the cluster, its problems, and what to do first.

import { KeyedList, byId, element, setText } from "./dom.js";
import { copiesOf, showLevel, stateOf } from "./nodes.js";

const LEVELS = { healthy: "good", rebalancing: "busy", degraded: "warning", critical: "critical" };
const SEVERITIES = { notice: "none", warning: "warning", critical: "critical" };

const MEANING = {
    healthy: "All nodes work.",
    rebalancing: "Keys move to new owners. Clients notice nothing.",
    degraded: "Clients are served, but something is broken.",
    critical: "Some requests fail, or miss keys that were written.",
};

export class Verdict {
    #health = null;
    #problems = new KeyedList(byId("problems"), problemKey, () => new ProblemEntry());

    update(report) {
        const word = report.health.toUpperCase();
        byId("verdict").dataset.level = LEVELS[report.health] ?? "none";
        showLevel(byId("health"), { word, level: LEVELS[report.health] ?? "none" });
        const meaning = [MEANING[report.health] ?? ""];
        if (report.health === "healthy" && report.problems.length > 0) {
            meaning.push("Clients may notice what follows.");
        }
        setText(byId("summary"), `${meaning.join(" ")} ${summary(report)}`);
        this.#problems.update(report.problems);
        this.#announce(report, word);
        document.title = `${word} · ${report.cluster ?? report.name} · ringcached`;
    }

    /** Tells people with a screen reader of a new verdict, but not of each report. */
    #announce(report, word) {
        if (report.health === this.#health) return;
        this.#health = report.health;
        const [worst] = report.problems;
        setText(byId("announcement"), `The cluster is ${word}. ${worst?.message ?? ""}`);
    }
}

const problemKey = (problem) => `${problem.severity} ${problem.message}`;

class ProblemEntry {
    #level = element("span", "level");
    #message = element("span");
    element = element("li", "", this.#level, this.#message);

    update({ severity, node, message }) {
        showLevel(this.#level, { word: severity, level: SEVERITIES[severity] ?? "none" });
        setText(this.#message, message);
        if (node) this.element.dataset.node = node;
    }
}

const ACKNOWLEDGED = { one: "one copy", all: "all copies" };

function summary({ members, copies, write_ack }) {
    const counts = new Map();
    for (const member of members) {
        const { word } = stateOf(member);
        counts.set(word, (counts.get(word) ?? 0) + 1);
    }
    const states = [...counts].map(([word, number]) => `${number} ${word}`).join(", ");
    const owners = members.filter((member) => member.copies_share > 0).length;
    const kept = owners > 0 ? ` The cluster keeps ${copiesOf(copies, owners)} of each key.` : "";
    const writes = owners > 1 ? ` Writes wait for ${ACKNOWLEDGED[write_ack] ?? write_ack}.` : "";
    return `Nodes: ${states}.${kept}${writes}`;
}
