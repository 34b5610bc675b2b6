// Numbers as people read them. Each function gives null for a missing number.

const integer = new Intl.NumberFormat("en-US", { maximumFractionDigits: 0 });
const decimal = new Intl.NumberFormat("en-US", {
    maximumFractionDigits: 1,
    minimumFractionDigits: 1,
});
const short = new Intl.NumberFormat("en-US", { notation: "compact" });
const clocks = {
    seconds: new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" }),
    minutes: new Intl.DateTimeFormat("en-GB", { timeStyle: "short" }),
};
const day = new Intl.DateTimeFormat("en-GB", { dateStyle: "medium" });
const minute = new Intl.DateTimeFormat("en-GB", {
    day: "numeric",
    month: "short",
    hour: "2-digit",
    minute: "2-digit",
});

const optional = (format) => (number) => (Number.isFinite(number) ? format(number) : null);

/** `90,298` */
export const count = optional((number) => integer.format(number));

/** `90K` */
export const compact = optional((number) => short.format(number));

/** `90,298`, or `3.4` below ten. */
export const rate = optional((number) =>
    number > 0 && number < 9.95 ? decimal.format(Math.max(number, 0.1)) : integer.format(number),
);

/** `97.2%` */
export const percent = optional((share) => {
    const value = share * 100;
    if (value > 0 && value < 0.05) return "<0.1%";
    if (value < 100 && value > 99.95) return ">99.9%";
    return `${value === 0 || value === 100 ? value : decimal.format(value)}%`;
});

const BYTES = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];

/** `3.1 GiB` */
export const bytes = optional((number) => {
    const unit = number < 1 ? 0 : Math.min(Math.floor(Math.log2(number) / 10), BYTES.length - 1);
    const value = number / 1024 ** unit;
    return `${unit > 0 && value < 99.95 ? decimal.format(value) : integer.format(value)} ${BYTES[unit]}`;
});

/** A latency: `212 µs`, `3.2 ms` or `1.4 s`. */
export const latency = optional((seconds) => {
    if (seconds < 0.0009995) return `${integer.format(seconds * 1e6)} µs`;
    if (seconds < 0.9995) return `${shortNumber(seconds * 1e3)} ms`;
    return `${shortNumber(seconds)} s`;
});

const shortNumber = (value) => (value < 99.95 ? decimal.format(value) : integer.format(value));

const SPANS = [
    ["d", 86_400],
    ["h", 3600],
    ["min", 60],
    ["s", 1],
];

/** A time span in its two greatest units: `3 d 4 h`, `12 min` or `45 s`. */
export const span = optional((seconds) => {
    const whole = Math.max(Math.round(seconds), 0);
    const first = SPANS.findIndex(([, size]) => whole >= size);
    if (first < 0) return "0 s";
    const [unit, size] = SPANS[first];
    const [smaller, smallerSize] = SPANS[first + 1] ?? [unit, 1];
    const rest = Math.floor((whole % size) / smallerSize);
    const isShort = rest === 0 || unit === "min" || unit === "s";
    return `${Math.floor(whole / size)} ${unit}${isShort ? "" : ` ${rest} ${smaller}`}`;
});

/** `12:03:08` in the browser's time zone, or `4 Mar, 12:03` if that was another day. */
export function time(milliseconds, precision = "seconds") {
    const isToday = day.format(milliseconds) === day.format(Date.now());
    return (isToday ? clocks[precision] : minute).format(milliseconds);
}

/** `4 Mar 2027` */
export const date = optional((milliseconds) => day.format(milliseconds));

/** `1 node` or `3 nodes`. */
export function plural(number, one, many = `${one}s`) {
    return `${count(number)} ${number === 1 ? one : many}`;
}

const PRINTABLE = /^[\p{L}\p{M}\p{N}\p{P}\p{S}]+$/u;

/** A key as its client wrote it. It stays encoded if it contains unprintable characters. */
export function key(encoded) {
    try {
        const decoded = decodeURIComponent(encoded);
        return PRINTABLE.test(decoded) ? decoded : encoded;
    } catch {
        return encoded;
    }
}
