"""An mdBook preprocessor that makes the docs' links work on the site as they do on a forge.

Pages link to the rest of the repository by relative paths. Each such file or directory gets a page
below `files/`, so the site needs no other host. The build fails if SUMMARY.md lacks a page of `docs/`.
"""

import json
import posixpath
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

Chapter = dict[str, Any]

ROOT = Path(__file__).resolve().parent.parent
# Readers copy these files, so their directories link to all entries. Other directories only name theirs.
BROWSABLE = ("examples/", "deploy/")
# Code blocks and code spans are matched too, so that what looks like a link in them stays as it is.
CODE_OR_LINK = re.compile(
    r"^ *(?P<fence>`{3,}).*?^ *(?P=fence)$|`[^`\n]*`|\]\((?P<path>[^():#\s]+)(?P<anchor>#[^()\s]*)?\)",
    re.MULTILINE | re.DOTALL,
)


class Site:
    """Maps paths from the repository's root to pages, and collects the pages that links ask for."""

    def __init__(self, listed: set[str]) -> None:
        self.listed = listed
        self.linked: list[str] = []
        tracked = subprocess.check_output(["git", "ls-files", "-z"], cwd=ROOT, text=True)
        self.tracked = [name for name in tracked.split("\0") if (ROOT / name).is_file()]

    def page_of(self, path: str) -> str:
        if path in self.listed:
            return path.removeprefix("docs/").lower().replace("readme.md", "index.md")
        # mdBook copies these as they are.
        if path.startswith("docs/") and path.endswith((".png", ".svg")):
            return path.removeprefix("docs/")

        # A link to a missing file gets no page, and the link check reports it.
        if path not in self.linked and (ROOT / path).exists():
            self.linked.append(path)
        # A suffix keeps a directory's page apart from that of a file with the same stem.
        return f"files/{path}.page.md"

    def relink(self, path: str, markdown: str) -> str:
        """Returns the Markdown of the file at `path`, with links that lead to pages."""
        source_dir = path if (ROOT / path).is_dir() else posixpath.dirname(path)
        page_dir = posixpath.dirname(self.page_of(path)) or "."

        def replace(match: re.Match[str]) -> str:
            if match["path"] is None:
                return match[0]
            page = self.page_of(posixpath.normpath(posixpath.join(source_dir, match["path"])))
            return f"]({posixpath.relpath(page, page_dir)}{match['anchor'] or ''})"

        return CODE_OR_LINK.sub(replace, markdown)

    def render(self, path: str) -> str:
        """Returns the Markdown of a linked file or directory."""
        file = ROOT / path
        if file.is_dir():
            below = (name.removeprefix(f"{path}/") for name in self.tracked if name.startswith(f"{path}/"))
            entries = sorted({name.split("/")[0] for name in below})
            item = "* [`{0}`]({0})\n" if f"{path}/".startswith(BROWSABLE) else "* `{0}`\n"
            readme = (file / "README.md").read_text("utf-8") if "README.md" in entries else ""
            listing = "".join(item.format(entry) for entry in entries if entry != "README.md")
            return self.relink(path, f"{readme}\n# `{path}/`\n\n{listing}")

        try:
            text = file.read_text("utf-8")
        except UnicodeDecodeError:
            return f"# `{path}`\n\nThis is a binary file. Take it from the repository.\n"
        if file.suffix == ".md":
            return self.relink(path, text)
        fence = "`" * max([3, *(len(run) + 1 for run in re.findall("`+", text))])
        return f"# `{path}`\n\n{fence}{file.suffix.removeprefix('.')}\n{text.rstrip()}\n{fence}\n"


def chapters_of(items: list[Any]) -> list[Chapter]:
    """Returns the chapters at any depth, without headings that have no page."""
    chapters = []
    for item in items:
        if isinstance(item, dict) and "Chapter" in item:
            if item["Chapter"]["path"]:
                chapters.append(item["Chapter"])
            chapters += chapters_of(item["Chapter"]["sub_items"])
    return chapters


def main() -> None:
    _context, book = json.load(sys.stdin)
    chapters = {posixpath.normpath(f"docs/{chapter['path']}"): chapter for chapter in chapters_of(book["items"])}
    pages = {page.relative_to(ROOT).as_posix() for page in ROOT.glob("docs/**/*.md")}
    if unlisted := sorted(pages - set(chapters) - {"docs/SUMMARY.md"}):
        sys.exit(f"docs/SUMMARY.md does not list {', '.join(unlisted)}: add each where a reader would look for it")

    site = Site(set(chapters))
    for path, chapter in chapters.items():
        chapter["content"] = site.relink(path, chapter["content"])
        chapter["path"] = chapter["source_path"] = site.page_of(path)

    # Rendering a page can add to the list, and the loop reaches those too.
    rendered = {path: site.render(path) for path in site.linked}
    # The last entry of SUMMARY.md is the heading for these pages.
    heading = book["items"][-1]["Chapter"]
    for index, path in enumerate(sorted(rendered), start=1):
        page = site.page_of(path)
        place = {"number": [*heading["number"], index], "parent_names": [heading["name"]], "sub_items": []}
        heading["sub_items"].append({"Chapter": {"name": path, "content": rendered[path], "path": page, "source_path": page, **place}})
    json.dump(book, sys.stdout)


# mdBook first asks `supports RENDERER`, and takes the exit code 0 for yes.
if __name__ == "__main__" and len(sys.argv) == 1:
    main()
