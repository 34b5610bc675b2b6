// What all pages show of a node: its name and its state.

import { element, setText } from "./dom.js";

export function nameOf(member) {
    return member.name ?? member.node_id;
}

/** Orders members as people do: `cache-2` comes before `cache-10`. */
export function byName(one, other) {
    return nameOf(one).localeCompare(nameOf(other), "en", { numeric: true });
}

/** A link to the same page in the console of another node. */
export function consoleLink(member) {
    const link = element("a", "", nameOf(member));
    link.href = `http://${member.admin}/${location.hash}`;
    return link;
}

export const isDown = ({ health }) => health === "down";

/** The members of a report, without those that were removed on purpose. */
export function currentMembers({ members }) {
    return members.filter(({ state }) => state !== "left");
}

const STATE_LEVELS = {
    serving: "good",
    joining: "busy",
    leaving: "busy",
    stopping: "busy",
    slow: "warning",
    suspect: "warning",
    down: "critical",
};

/** A node's state, and how alarming it is. */
export function stateOf({ state }) {
    return { word: state, level: STATE_LEVELS[state] ?? "none" };
}

const LEVELS = ["critical", "warning", "busy", "none", "good"];

/** The worst state comes first. */
export function stateOrder(member) {
    return LEVELS.indexOf(stateOf(member).level);
}

/** Shows a word with a shape and colour for its level. */
export function showLevel(cell, { word, level }) {
    let [mark, label] = cell.children;
    if (!mark?.classList.contains("mark")) {
        mark = element("span", "mark");
        label = element("span");
        cell.replaceChildren(mark, label);
    }
    cell.dataset.level = level;
    setText(label, word);
}
