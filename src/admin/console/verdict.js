// The health of the cluster and its problems: in full on the overview, and as a badge on every page.

import { KeyedList, byId, element, setText } from "./dom.js";
import { count } from "./format.js";
import { currentMembers, showLevel } from "./nodes.js";

const LEVELS = { healthy: "good", rebalancing: "busy", degraded: "warning", critical: "critical" };
const SEVERITIES = { notice: "none", warning: "warning", critical: "critical" };

const MEANINGS = {
    rebalancing: "A planned change is in progress. Clients are not affected.",
    degraded: "Clients are being served, but something needs your attention.",
    critical: "Some requests are failing, or some keys are unavailable.",
};

export class Verdict {
    #health = null;
    #problems = new KeyedList(byId("problems"), problemKey, () => new ProblemEntry());

    update(report) {
        const word = report.health.toUpperCase();
        const level = LEVELS[report.health] ?? "none";
        byId("verdict").dataset.level = level;
        showLevel(byId("health"), { word, level });
        showBadge({ word: report.health, level });
        setText(byId("summary"), MEANINGS[report.health] ?? allUp(currentMembers(report).length));
        this.#problems.update(report.problems);
        this.#announce(report);
        document.title = `${word} · ${report.cluster ?? report.name} · ringcached`;
    }

    /** Tells a screen reader about a new verdict, but not about each report. */
    #announce({ health, problems }) {
        if (health === this.#health) return;
        this.#health = health;
        setText(byId("announcement"), `The cluster is ${health}. ${problems[0]?.message ?? ""}`);
    }
}

export function showBadge(state) {
    showLevel(byId("badge"), state);
    byId("badge").hidden = false;
}

function allUp(nodes) {
    return (
        { 1: "The node is up.", 2: "Both nodes are up." }[nodes] ??
        `All ${count(nodes)} nodes are up.`
    );
}

const problemKey = (problem) => `${problem.severity} ${problem.message}`;

class ProblemEntry {
    #level = element("span");
    #message = element("span");
    element = element("li", "", this.#level, this.#message);

    update({ severity, node, message }) {
        showLevel(this.#level, { word: severity, level: SEVERITIES[severity] ?? "none" });
        // Commands are between backticks.
        const parts = message
            .split("`")
            .map((part, at) => (at % 2 ? element("code", "", part) : part));
        if (!this.#message.firstChild) this.#message.append(...parts);
        if (node) this.element.dataset.node = node;
    }
}
