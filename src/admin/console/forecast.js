// What more or less memory would do to the hit ratio, for the cluster and each namespace.

import { KeyedList, byId, element, setText } from "./dom.js";
import { percent } from "./format.js";

const SCENARIOS = {
    current: "Nothing changes",
    one_more_node: "One more node",
    one_fewer_node: "One fewer node",
    twice_the_memory: "Twice the memory",
    half_the_memory: "Half the memory",
    replicate_all: "Full copies",
    replicate_hot: "--copies hot",
    replicate_one: "--copies 1",
};

const REASONS = {
    too_little_data: "too few keys have been read lately",
    warming_up: "the simulation is still learning what is in the cache",
};

const points = new Intl.NumberFormat("en", {
    signDisplay: "exceptZero",
    minimumFractionDigits: 1,
    maximumFractionDigits: 1,
});

function predictionEntry({ scenario }) {
    const value = element("dd", "value");
    const note = element("dd", "note");
    return {
        element: element("div", "", element("dt", "", SCENARIOS[scenario]), value, note),
        update({ hit_ratio, measured }) {
            const change = `${points.format(100 * (hit_ratio - measured))} points`;
            setText(value, percent(hit_ratio));
            setText(note, scenario === "current" ? "measured" : change);
        },
    };
}

function outlookEntry({ namespace }) {
    const heading = namespace ? [element("h3", "", `Namespace ${namespace}`)] : [];
    const list = element("dl");
    const reason = element("p", "note");
    const entries = new KeyedList(list, ({ scenario }) => scenario, predictionEntry);
    return {
        element: element("div", "", ...heading, list, reason),
        update({ state, hit_ratio: measured, predictions }) {
            const isReady = state === "ready";
            const all = [{ scenario: "current", hit_ratio: measured }, ...predictions];
            entries.update(isReady ? all.map((it) => ({ ...it, measured })) : []);
            setText(reason, isReady ? "" : `No forecast yet: ${REASONS[state]}.`);
        },
    };
}

export class Forecast {
    #outlooks = new KeyedList(byId("forecast"), ({ namespace }) => namespace, outlookEntry);

    update({ forecast: { cluster, namespaces } }) {
        this.#outlooks.update(namespaces.length > 1 ? [cluster, ...namespaces] : [cluster]);
        const hasCopies = cluster.predictions.some((it) => it.scenario === "replicate_one");
        byId("forecast-price").hidden = !hasCopies;
    }
}
