// Draws the ring. A node's slots are scattered all around it, which would look like noise, so they
// are drawn together as one arc. All arcs have one colour, except those of nodes that need a look.

import { KeyedList, byId, setText, svg } from "./dom.js";
import { count, percent } from "./format.js";
import { currentMembers, isDown, nameOf } from "./nodes.js";

/** Lengths in the units of the picture's `viewBox`, whose origin is the centre of the ring. */
const RADIUS = 78;
const LABEL_RADIUS = 105;
const LABEL_HEIGHT = 32;
const LABEL_Y_MAX = 108;
const GAP = 2.5;
const CIRCUMFERENCE = 2 * Math.PI * RADIUS;

/** In a larger cluster, only the nodes that stand out get a label, and at most this many. */
const LABELS_MAX = 8;

const NAME_CHARACTERS_MAX = 13;

/** A node stands out for this long after it has joined. */
const NEW_MS = 120_000;

/** A node that stands out gets at least this part of the ring, even if it owns no keys. */
const PART_MIN = 0.025;

export class Ring {
    #arcs;
    #labels = svg("g");
    #title = svg("text", { class: "title", y: 2 });
    #subtitle = svg("text", { class: "subtitle", y: 19 });
    #report = null;
    #newNodes = new Map();
    #highlighted = null;

    constructor() {
        const arcs = svg("g", { transform: "rotate(-90)" });
        const patterns = svg("defs", {}, ...["down", "joining", "leaving"].map(hatching));
        byId("ring").append(patterns, arcs, this.#labels, this.#title, this.#subtitle);
        this.#arcs = new KeyedList(
            arcs,
            ({ name }) => name,
            () => new Arc(),
        );
    }

    update(report) {
        this.#report = report;
        this.#draw();
    }

    showHistory({ changes, now_ms }) {
        const recent = changes.filter(({ time_ms }) => now_ms - time_ms < NEW_MS);
        this.#newNodes = new Map(recent.map(({ node, kind }) => [node, ARRIVALS[kind]]));
        this.#draw();
    }

    /** Dims the arcs of all other nodes. Null ends that. */
    highlight(node) {
        if (node === this.#highlighted) return;
        this.#highlighted = node;
        if (this.#report) this.#draw();
    }

    #draw() {
        const members = currentMembers(this.#report);
        const arcs = arcsOf(members, this.#newNodes);
        const chosen = arcs.find(({ name }) => name === this.#highlighted);
        this.#arcs.update(arcs.map((arc) => ({ ...arc, isDimmed: chosen && arc !== chosen })));
        const unusual = arcs.filter(({ look }) => look !== "serving");
        const labelled = arcs.length <= LABELS_MAX ? arcs : mostUrgent(unusual);
        this.#labels.replaceChildren(...placeLabels(labelled).map(drawLabel));
        const up = members.filter((member) => !isDown(member)).length;
        const [title, subtitle] = chosen
            ? [percent(chosen.share), shorten(chosen.name)]
            : headline(up, members.length);
        setText(this.#title, title);
        setText(this.#subtitle, subtitle);
        const described = labelled.map(({ name, caption }) => `${name}: ${caption}`);
        byId("ring").ariaLabel = [headline(up, members.length).join(" "), ...described].join("; ");
    }
}

const ARRIVALS = { joined: "just joined", rejoined: "just rejoined" };

function headline(up, all) {
    if (up < all) return [count(up), `of ${count(all)} nodes up`];
    return [count(all), all === 1 ? "node" : "nodes"];
}

/** An arc for each member, with its `start` and `length` as parts of the ring. */
function arcsOf(members, newNodes) {
    const weights = members.reduce((sum, { weight }) => sum + (weight ?? 1), 0);
    const arcs = members.map((member) => {
        const name = nameOf(member);
        // A node that cannot be part of a cluster has no ring, and keeps all its keys itself.
        const share = member.primary_share ?? Number(member.phase === "serving");
        const { look, caption } = appearance(member, share, newNodes.get(name));
        // A joining node owns nothing yet, so it is shown with the share that it is about to get.
        const size = look === "joining" ? share || (member.weight ?? 1) / weights : share;
        const least = look === "serving" ? 0 : PART_MIN;
        return { name, share, look, caption, size: Math.max(size, least) };
    });
    const total = arcs.reduce((sum, { size }) => sum + size, 0) || 1;
    let end = 0;
    return arcs.map((arc) => {
        const length = arc.size / total;
        end += length;
        return { ...arc, start: end - length, length };
    });
}

const LOOKS = {
    down: "down",
    slow: "unwell",
    suspect: "unwell",
    joining: "joining",
    leaving: "leaving",
    stopping: "leaving",
    stopped: "leaving",
};

function appearance({ state }, share, arrival) {
    if (state in LOOKS) return { look: LOOKS[state], caption: state };
    if (arrival) return { look: "new", caption: arrival };
    return { look: "serving", caption: percent(share) };
}

const URGENCY = ["down", "unwell", "joining", "leaving", "new"];

function mostUrgent(arcs) {
    const rank = ({ look }) => URGENCY.indexOf(look);
    return arcs.toSorted((one, other) => rank(one) - rank(other)).slice(0, LABELS_MAX);
}

/** A dash of a circle, because a browser can animate its length when nodes come and go. */
class Arc {
    element = svg("circle", { r: RADIUS });

    update({ name, look, start, length, isDimmed }) {
        const gap = length < 1 ? Math.min(GAP, (length * CIRCUMFERENCE) / 4) : 0;
        this.element.dataset.node = name;
        this.element.dataset.look = look;
        this.element.classList.toggle("dimmed", Boolean(isDimmed));
        this.element.style.strokeDasharray = `${length * CIRCUMFERENCE - gap} ${CIRCUMFERENCE}`;
        this.element.style.strokeDashoffset = -(start * CIRCUMFERENCE + gap / 2);
    }
}

/** Stripes, so that a state does not depend on colour alone. */
function hatching(look) {
    const tile = { width: 7, height: 7 };
    const pattern = { patternUnits: "userSpaceOnUse", patternTransform: "rotate(45)", ...tile };
    return svg(
        "pattern",
        { id: `hatching-${look}`, "data-look": look, ...pattern },
        svg("rect", { ...tile, opacity: 0.3 }),
        svg("rect", { ...tile, width: 4 }),
    );
}

/** Puts each label beside the middle of its arc, and moves those on one side apart. */
function placeLabels(arcs) {
    const labels = arcs.map((arc) => {
        const angle = 2 * Math.PI * (arc.start + arc.length / 2);
        return { ...arc, side: angle <= Math.PI ? 1 : -1, y: -LABEL_RADIUS * Math.cos(angle) };
    });
    for (const side of [-1, 1]) {
        const column = labels.filter((label) => label.side === side);
        let above = -Infinity;
        for (const [at, label] of column.sort((one, other) => one.y - other.y).entries()) {
            const lowest = LABEL_Y_MAX - LABEL_HEIGHT * (column.length - 1 - at);
            label.y = Math.min(Math.max(label.y, above + LABEL_HEIGHT), lowest);
            above = label.y;
        }
    }
    return labels;
}

function drawLabel({ name, look, caption, side, y }) {
    // The corner of the label that is nearest to the ring must clear it.
    const nearest = Math.max(Math.abs(y) - LABEL_HEIGHT / 2, 0);
    const x = side * Math.sqrt(Math.max(LABEL_RADIUS ** 2 - nearest ** 2, 0));
    return svg(
        "text",
        { class: "label", "data-look": look, "text-anchor": side > 0 ? "start" : "end" },
        svg("tspan", { x, y: y - 3 }, shorten(name)),
        svg("tspan", { x, y: y + 12 }, caption),
    );
}

/** Names in one cluster tend to differ near their beginning or at their end, so both are kept. */
function shorten(name) {
    if (name.length <= NAME_CHARACTERS_MAX) return name;
    const half = (NAME_CHARACTERS_MAX - 1) / 2;
    return `${name.slice(0, half)}…${name.slice(-half)}`;
}
