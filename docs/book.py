"""An mdBook preprocessor that makes links which were written for the repository work in the book.

A linked Markdown file outside this directory, such as the changelog, becomes a page at the end of the book. A link to
any other file out there becomes that file's path. A README is linked as the index page that mdBook makes of it.
"""

import json
import os
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

DOCS = Path(__file__).resolve().parent
ROOT = DOCS.parent
# Code is matched too, so that what looks like a link in it stays unchanged.
CODE_OR_LINK = re.compile(
    r"```.*?```|`[^`]*`|\[(?P<text>(?:`[^`]*`|[^\[\]`])*)\]\((?P<file>[^\s:#)]+)(?P<anchor>#[^\s)]*)?\)", re.DOTALL
)


def main() -> None:
    if sys.argv[1:2] == ["supports"]:
        return
    _context, book = json.load(sys.stdin.buffer)
    outside: list[Path] = []
    for chapter in chapters(book["items"]):
        chapter["content"] = relink(chapter["content"], DOCS / chapter["source_path"], outside)
    if outside:
        book["items"].append({"PartTitle": "From the repository"})
    for file in outside:  # The list grows while these pages link to further ones.
        content = relink(file.read_text(encoding="utf-8"), file, outside)
        title = content.partition("\n")[0].lstrip("# ")
        chapter = {"name": title, "content": content, "path": in_book(file), "sub_items": [], "parent_names": []}
        book["items"].append({"Chapter": chapter})
    json.dump(book, sys.stdout)


def chapters(items: list[Any]) -> Iterator[dict[str, Any]]:
    for item in items:
        if "Chapter" in item:
            yield item["Chapter"]
            yield from chapters(item["Chapter"]["sub_items"])


def relink(content: str, page: Path, outside: list[Path]) -> str:
    """Returns the content with the book's links, and adds the pages that these need to `outside`."""

    def replace(link: re.Match[str]) -> str:
        if link["file"] is None:
            return link[0]
        target = (page.parent / link["file"]).resolve()
        if (target / "README.md").is_file():
            target /= "README.md"
        if not target.is_relative_to(DOCS):
            if target.suffix != ".md" or not target.is_file():
                path = os.path.relpath(target, ROOT)
                return f"`{path}`" if link["text"].strip("`/") == path else f"{link['text']} (`{path}`)"
            if target not in outside:
                outside.append(target)
        return f"[{link['text']}]({os.path.relpath(in_book(target), Path(in_book(page)).parent)}{link['anchor'] or ''})"

    return CODE_OR_LINK.sub(replace, content)


def in_book(file: Path) -> str:
    path = file.relative_to(DOCS) if file.is_relative_to(DOCS) else "repository" / file.relative_to(ROOT)
    return str(path.with_name("index.md") if path.name == "README.md" else path)


if __name__ == "__main__":
    main()
