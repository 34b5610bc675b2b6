// Navigation. The fragment of the address names the page, so that links and the back button work.

/** Shows the page that the address names. A fragment that names none leaves the page as it is. */
function showPage() {
    const pages = [...document.querySelectorAll("[data-page]")];
    const wanted = location.hash || "#/overview";
    const shown =
        pages.find((page) => `#/${page.dataset.page}` === wanted) ??
        pages.find((page) => !page.hidden);
    for (const page of pages) page.hidden = page !== shown;
    for (const link of document.querySelectorAll("nav a")) {
        link.ariaCurrent = link.hash === `#/${shown.dataset.page}` ? "page" : null;
    }
}

export function startNavigation() {
    addEventListener("hashchange", () => {
        showPage();
        scrollTo(0, 0);
    });
    showPage();
}
