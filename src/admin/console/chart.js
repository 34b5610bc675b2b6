// A line chart over time, with axes, marks for events, and shading while the cluster was unhealthy.

import { element, setText, showValue, svg } from "./dom.js";
import { time } from "./format.js";
import { showLevel } from "./nodes.js";

/** Room around the plot, in CSS pixels. The labels of marks go above it. */
const MARGIN = { top: 22, right: 4, bottom: 20, left: 50 };

/** An upper estimate of the width of a character in a label. */
const CHARACTER_PX = 6.6;

const TIME_TICK_PX = 64;
const TIME_STEPS_MINUTES = [1, 2, 5, 10, 15, 30, 60, 120, 180, 360, 720];

/** The tooltip lists the marks this close to the pointer, but only the first few. */
const NEAR_PX = 8;
const MARKS_LISTED = 4;

const UNHEALTHY = { degraded: "warning", critical: "critical" };

/**
 * Shows a metric, which has:
 * - `title`;
 * - `lines`: each with a `label`, `value(point)` and an optional `style`. The first is the main one;
 * - `text(value)`: formats a value, and `tick(value)` if the axis needs a shorter form;
 * - `top`: a fixed end of the axis, or `least`: its smallest end, optional;
 * - `unit(value)`: the unit in which ticks are round numbers, optional;
 * - `missing`: why a value can be null, optional;
 * - `isStepped`: whether values jump instead of changing gradually, optional.
 */
export class Chart {
    #metric;
    #values;
    #drawing = svg("svg", { role: "img", tabindex: 0 });
    #cursor = svg("g", { class: "cursor" });
    #tooltip = element("div", "tooltip");
    #history = null;
    #scales = null;
    #size = { width: 0, height: 0 };
    #selected_ms = null;

    constructor(metric) {
        this.#metric = metric;
        this.#values = metric.lines.map(() => element("strong"));
        const legend = metric.lines.map(({ label, style = "" }, at) => {
            const key = metric.lines.length > 1 ? [element("i", style), `${label} `] : [];
            return element("span", "", ...key, this.#values[at]);
        });
        const title = element("h2", "", metric.title);
        const caption = element("figcaption", "", title, ...legend);
        const plot = element("div", "plot", this.#drawing, this.#tooltip);
        this.element = element("figure", "panel chart", caption, plot);
        this.#tooltip.hidden = true;
        this.#tooltip.role = "status";
        new ResizeObserver(([{ contentRect }]) => {
            this.#size = contentRect;
            this.#draw();
        }).observe(plot);
        this.#listen();
    }

    /** Shows the values of this moment beside the title. */
    showCurrent(point) {
        const { lines, text, missing } = this.#metric;
        for (const [at, line] of lines.entries()) {
            showValue(this.#values[at], text(line.value(point)), missing);
        }
    }

    /** Draws the `points` and `marks` between `from_ms` and `now_ms`. */
    showHistory(history) {
        this.#history = history;
        this.#draw();
    }

    #listen() {
        const point = ({ clientX }) => {
            const x = clientX - this.#drawing.getBoundingClientRect().left;
            if (this.#scales) this.#select(this.#scales.timeAt(x));
        };
        this.#drawing.addEventListener("pointermove", point);
        this.#drawing.addEventListener("pointerdown", point);
        this.#drawing.addEventListener("blur", () => this.#select(null));
        this.#drawing.addEventListener("pointerleave", ({ pointerType }) => {
            if (pointerType !== "touch") this.#select(null);
        });
        this.#drawing.addEventListener("keydown", ({ key }) => {
            const step = { ArrowLeft: -1, ArrowRight: 1 }[key];
            if (!step || !this.#scales) return;
            const { points, now_ms } = this.#history;
            const at = points.indexOf(nearest(points, this.#selected_ms ?? now_ms));
            this.#select((points[at + step] ?? points[at])?.time_ms ?? null);
        });
    }

    #draw() {
        // A chart on another page has no size.
        if (!this.#history || this.#size.width === 0) return;
        const { points, marks, range } = this.#history;
        const { title, lines, text } = this.#metric;
        const values = lines.flatMap(({ value }) => points.map((point) => value(point) ?? 0));
        const highest = Math.max(0, ...values);
        const ticks = valueTicks(highest, this.#metric);
        const scales = new Scales(this.#size, this.#history, ticks.at(-1));
        this.#scales = scales;
        this.#drawing.ariaLabel = `${title} over the last ${range}, at most ${text(highest)}`;
        const drawn = lines.map((line) => drawLine(points, line, this.#metric, scales));
        this.#drawing.replaceChildren(
            ...drawn.map(({ area }) => area),
            ...drawHealth(points, scales),
            ...drawValueAxis(ticks, this.#metric, scales),
            ...drawTimeAxis(this.#history, scales),
            ...drawn.map(({ line }) => line),
            ...drawMarks(marks, scales),
            this.#cursor,
        );
        this.#select(this.#selected_ms);
    }

    /** Shows the values and events at a time. Null hides them. */
    #select(time_ms) {
        this.#selected_ms = time_ms;
        const point = time_ms === null ? null : nearest(this.#history.points, time_ms);
        this.#tooltip.hidden = !point;
        if (!point) return this.#cursor.replaceChildren();
        const { x, y, top, bottom } = this.#scales;
        const at = x(point.time_ms);
        const dots = this.#metric.lines
            .filter(({ value }) => value(point) !== null)
            .map(({ value, style = "" }) =>
                svg("circle", { class: style, cx: at, cy: y(value(point)), r: 3.5 }),
            );
        this.#cursor.replaceChildren(svg("path", { d: `M${at} ${top}V${bottom}` }), ...dots);
        const isNear = (mark) =>
            [at, x(time_ms)].some((near) => Math.abs(x(mark.time_ms) - near) <= NEAR_PX);
        const near = this.#history.marks.filter(isNear);
        const marks = [...new Set([...causeOf(point, this.#history), ...near])];
        this.#tooltip.replaceChildren(...describe(point, marks, this.#metric));
        this.#tooltip.style.setProperty("--cursor", `${at}px`);
        this.#tooltip.classList.toggle("left", at > this.#size.width / 2);
    }
}

/** Converts times and values to pixels. */
class Scales {
    constructor({ width, height }, { from_ms, now_ms }, valueMax) {
        this.left = MARGIN.left;
        this.right = width - MARGIN.right;
        this.top = MARGIN.top;
        this.bottom = height - MARGIN.bottom;
        const pixel_ms = (now_ms - from_ms) / (this.right - this.left);
        const round = (pixels) => Math.round(pixels * 10) / 10;
        const clamp = (x) => Math.min(Math.max(x, this.left), this.right);
        this.x = (time_ms) => round(clamp(this.left + (time_ms - from_ms) / pixel_ms));
        this.y = (value) => round(this.bottom - ((this.bottom - this.top) * value) / valueMax);
        this.timeAt = (x) => from_ms + (x - this.left) * pixel_ms;
    }
}

function nearest(points, time_ms) {
    const distance = (point) => Math.abs(point.time_ms - time_ms);
    return points.reduce(
        (best, point) => (distance(point) < distance(best) ? point : best),
        points[0],
    );
}

/** Up to five round values, from zero to at least `highest`. */
function valueTicks(highest, { top, least = 4, unit: unitOf = () => 1 }) {
    if (top) return [0, 0.25, 0.5, 0.75, 1].map((part) => part * top);
    const end = Math.max(highest, least);
    const unit = unitOf(end);
    const power = unit * 10 ** Math.floor(Math.log10(end / unit / 4));
    const step = [1, 2, 5, 10].map((factor) => factor * power).find((step) => 4 * step >= end);
    return Array.from({ length: Math.ceil(end / step) + 1 }, (_, at) => at * step);
}

function drawValueAxis(ticks, { text, tick = text }, { left, right, y }) {
    return ticks.flatMap((value) => [
        svg("path", { class: value > 0 ? "grid" : "axis", d: `M${left} ${y(value)}H${right}` }),
        svg(
            "text",
            { class: "value-tick", x: left - 7, y: y(value) + 3.5 },
            value > 0 ? tick(value).replace(/\.0(?!\d)/, "") : "0",
        ),
    ]);
}

/** Ticks at round times of the browser's time zone. */
function drawTimeAxis({ from_ms, now_ms }, { left, right, bottom, x }) {
    const least_ms = ((now_ms - from_ms) * TIME_TICK_PX) / (right - left);
    const steps_ms = TIME_STEPS_MINUTES.map((minutes) => minutes * 60_000);
    const step_ms = steps_ms.find((step) => step >= least_ms) ?? steps_ms.at(-1);
    const zone_ms = new Date(now_ms).getTimezoneOffset() * 60_000;
    const drawn = [];
    const first_ms = Math.ceil((from_ms - zone_ms) / step_ms) * step_ms + zone_ms;
    for (let at_ms = first_ms; at_ms <= now_ms; at_ms += step_ms) {
        const label = new Date(at_ms).toTimeString().slice(0, "12:00".length);
        drawn.push(
            svg("path", { class: "axis", d: `M${x(at_ms)} ${bottom}v4` }),
            svg("text", { class: "time-tick", x: x(at_ms), y: bottom + 16 }, label),
        );
    }
    return drawn;
}

/** Shades the time from each unhealthy point to the next point. */
function drawHealth(points, { top, bottom, right, x }) {
    return Object.entries(UNHEALTHY).map(([health, level]) => {
        const areas = points.map((point, at) => {
            if (point.health !== health) return "";
            const start = x(point.time_ms);
            const end = Math.max(points[at + 1] ? x(points[at + 1].time_ms) : right, start + 1);
            return `M${start} ${top}H${end}V${bottom}H${start}Z`;
        });
        return svg("path", { class: "unhealthy", "data-level": level, d: areas.join("") });
    });
}

/** A line, and the area below it, which only the main line fills. */
function drawLine(points, { value, style = "" }, { isStepped }, { bottom, x, y }) {
    const to = (point) => `H${x(point.time_ms)}V${y(value(point))}`;
    const towards = (point) => `L${x(point.time_ms)} ${y(value(point))}`;
    let line = "";
    let area = "";
    for (const run of unbrokenRuns(points, value)) {
        const start = x(run[0].time_ms);
        const path = `M${start} ${y(value(run[0]))}${run.map(isStepped ? to : towards).join("")}`;
        line += path;
        area += `${path}V${bottom}H${start}Z`;
    }
    return {
        line: svg("path", { class: `line ${style}`, d: line }),
        area: svg("path", { class: "area", d: style ? "" : area }),
    };
}

/** Splits the points wherever a value is missing, or the node recorded nothing. */
function unbrokenRuns(points, value) {
    const runs = [[]];
    for (const point of points) {
        if (point.follows_gap || value(point) === null) runs.push([]);
        if (value(point) !== null) runs.at(-1).push(point);
    }
    return runs.filter((run) => run.length > 0);
}

/** Draws a line for each mark, and labels as many as fit: failures first, and then the latest. */
function drawMarks(marks, scales) {
    const { top, bottom, x } = scales;
    const urgency = ({ level }) => Number(level === "critical");
    const labelled = marks
        .filter(({ hasLabel }) => hasLabel)
        .sort((one, other) => urgency(other) - urgency(one) || other.time_ms - one.time_ms);
    const flags = [...marks.filter(({ hasLabel }) => !hasLabel), ...labelled.toReversed()].map(
        ({ time_ms, level, hasLabel }) => {
            const at = x(time_ms);
            const flag = svg("path", { class: "flag", d: `M${at} ${top}l-4 -6h8Z` });
            const pole = svg("path", { class: "pole", d: `M${at} ${top}V${bottom}` });
            return svg("g", { "data-level": level }, flag, ...(hasLabel ? [pole] : []));
        },
    );
    return [...flags, ...drawLabels(labelled, scales)];
}

function drawLabels(marks, { top, right, x }) {
    const taken = [];
    return marks.flatMap(({ time_ms, level, text }) => {
        const width = text.length * CHARACTER_PX;
        const isFree = (start) =>
            start >= 0 && taken.every(([from, to]) => start >= to || start + width <= from);
        // A label is centred over its mark, but hangs to one side to keep clear of others.
        const starts = [-width / 2, 8 - width, -8]
            .map((shift) => Math.min(x(time_ms) + shift, right - width))
            .filter(isFree);
        const covers = (start) => marks.filter((mark) => isWithin(x(mark.time_ms) - start, width));
        const start = starts.find((start) => covers(start).length <= 1) ?? starts[0];
        if (start === undefined) return [];
        taken.push([start, start + width]);
        const place = { x: start + width / 2, y: top - 10 };
        return [svg("text", { class: "event", "data-level": level, ...place }, text)];
    });
}

const isWithin = (offset, width) => offset >= 0 && offset <= width;

/** The mark that says why the cluster was unhealthy at a point, as a list of at most one. */
function causeOf(point, { points, marks }) {
    const end_ms = points[points.indexOf(point) + 1]?.time_ms ?? Infinity;
    const change = `the cluster is now ${point.health.toUpperCase()}`;
    const causes = marks.filter(({ time_ms, text }) => time_ms < end_ms && text.startsWith(change));
    return causes.slice(-1);
}

/** The lines of the tooltip. */
function describe(point, marks, { lines, text, missing }) {
    const health = point.health === "healthy" ? "" : `, ${point.health}`;
    const values = lines.map(({ label, value }) =>
        element("p", "", `${label} `, element("strong", "", text(value(point)) ?? missing)),
    );
    const events = marks.slice(0, MARKS_LISTED).map(({ time_ms, level, text }) => {
        const line = element("p");
        showLevel(line, { word: `${time(time_ms)} ${text}`, level });
        return line;
    });
    const others = element("p", "note");
    if (marks.length > MARKS_LISTED) setText(others, `and ${marks.length - MARKS_LISTED} more`);
    return [element("p", "note", time(point.time_ms) + health), ...values, ...events, others];
}
