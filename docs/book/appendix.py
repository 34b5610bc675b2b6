"""An mdBook preprocessor that makes the links of the repository work in the book.

Pages link to files that aren't chapters, such as the changelog or a config file. Each of those
becomes a page of the appendix, so the book is complete without a clone.
"""

import json
import os
import re
import sys
from pathlib import Path

DOCS = Path(__file__).resolve().parents[1]
ROOT = DOCS.parent
# Code is matched first, so that what looks like a link inside it is left alone.
LINK = re.compile(r"(?s:```.*?```)|`[^`\n]*`|\]\((?P<path>[^)#:\s]+)(?=[)#])")


def page_of(file):
    """Where a file of the repository is in the book. mdBook copies pictures and the like as they are."""
    if file in (DOCS / "README.md", DOCS / "SUMMARY.md"):
        return Path("index.md")
    if file.is_relative_to(DOCS) and file.suffix != ".toml":
        return file.relative_to(DOCS)
    name = re.sub(r"\W+", "-", str(file.relative_to(ROOT)).removesuffix(".md"))
    return Path("appendix", f"{name.strip('-').lower()}.md")


def relink(text, file, appendix):
    """Points the links of a file at pages of the book, and adds the files it needs to `appendix`."""

    def replace(link):
        if not link["path"]:
            return link[0]
        target = (file.parent / link["path"]).resolve()
        if not target.is_file():
            sys.exit(f"{file} links to {link['path']}, which is not a file")
        page = page_of(target)
        if page.parts[0] == "appendix" and target not in appendix:
            appendix.append(target)
        return f"]({os.path.relpath(page, page_of(file).parent)}"

    return LINK.sub(replace, text)


def chapters(items):
    for item in items:
        if "Chapter" in item:
            yield item["Chapter"]
            yield from chapters(item["Chapter"]["sub_items"])


def appendix_chapter(file, appendix):
    name = str(file.relative_to(ROOT))
    if file.suffix == ".md":
        content = relink(file.read_text(), file, appendix)
    else:
        content = f"# {name}\n\n````{file.suffix[1:] or 'text'}\n{file.read_text()}````\n"
    path = str(page_of(file))
    return {"name": name, "content": content, "path": path, "sub_items": [], "parent_names": []}


def main():
    _, book = json.load(sys.stdin)
    unlisted = set(DOCS.rglob("*.md")) - {DOCS / "SUMMARY.md"}
    appendix = []
    for chapter in chapters(book["items"]):
        file = DOCS / chapter["source_path"]
        unlisted.discard(file)
        chapter["content"] = relink(chapter["content"], file, appendix)
    if unlisted:
        sys.exit(f"docs/SUMMARY.md doesn't list {', '.join(map(str, unlisted))}")
    # The list grows during the loop, because these files have links of their own.
    added = [appendix_chapter(file, appendix) for file in appendix]
    added.sort(key=lambda chapter: chapter["name"])
    book["items"] += [{"PartTitle": "Appendix"}, *({"Chapter": chapter} for chapter in added)]
    json.dump(book, sys.stdout)


# mdBook first asks whether we support its renderer, and success means yes.
if __name__ == "__main__" and sys.argv[1:2] != ["supports"]:
    main()
