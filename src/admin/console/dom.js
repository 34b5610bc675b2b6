// Elements that are updated in place. All text comes from other machines, so it is never HTML.

export const byId = (id) => document.getElementById(id);

/** Creates an element. Strings among its children become text. */
export function element(tag, className = "", ...children) {
    const created = document.createElement(tag);
    if (className) created.className = className;
    created.append(...children);
    return created;
}

/** Creates an SVG element. */
export function svg(tag, attributes = {}, ...children) {
    const created = document.createElementNS("http://www.w3.org/2000/svg", tag);
    for (const [name, value] of Object.entries(attributes)) created.setAttribute(name, value);
    created.append(...children);
    return created;
}

/** Changes a text, and leaves the page alone if it is the same. */
export function setText(node, text) {
    if (node.textContent !== text) node.textContent = text;
}

/** Shows a value, or a dash with an explanation if it is null. */
export function showValue(node, text, reason = "not reported") {
    const isMissing = text === null || text === undefined;
    if (!isMissing) {
        if (node.classList.contains("missing")) node.removeAttribute("title");
        setText(node, text);
    } else if (node.title !== reason || !node.classList.contains("missing")) {
        const dash = element("span", "", "–");
        dash.ariaHidden = "true";
        node.replaceChildren(dash, element("span", "unseen", reason));
        node.title = reason;
    }
    node.classList.toggle("missing", isMissing);
}

/** Shows one element for each item. Elements of known items are kept, so focus and selection stay. */
export class KeyedList {
    #parent;
    #keyOf;
    #create;
    #entries = new Map();

    /** `create(item)` returns an entry: an `element`, and `update(item)`, which is called next. */
    constructor(parent, keyOf, create) {
        this.#parent = parent;
        this.#keyOf = keyOf;
        this.#create = create;
    }

    update(items) {
        const entries = new Map();
        for (const item of items) {
            const key = this.#keyOf(item);
            if (entries.has(key)) continue;
            const entry = this.#entries.get(key) ?? this.#create(item);
            this.#entries.delete(key);
            entries.set(key, entry);
            entry.update(item);
        }
        for (const gone of this.#entries.values()) gone.element.remove();
        this.#entries = entries;
        this.#arrange([...entries.values()].map((entry) => entry.element));
    }

    /** Elements lose the focus when they move. */
    #arrange(elements) {
        const focused = document.activeElement;
        let next = this.#parent.firstElementChild;
        while (next && !elements.includes(next)) next = next.nextElementSibling;
        for (const element of elements) {
            if (element === next) next = next.nextElementSibling;
            else this.#parent.insertBefore(element, next);
        }
        if (document.activeElement !== focused) focused?.focus({ preventScroll: true });
    }
}
