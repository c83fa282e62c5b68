#!/usr/bin/env python3
"""Builds the manual as a searchable site in target/docs/site, and fails if one of its links is broken.

The sidebar is derived from docs/README.md, the manual's only table of contents. Every file that a page links to becomes
part of the site, which therefore works offline and under any path.
"""

import html
import os
import re
import shutil
import subprocess
import sys
from html.parser import HTMLParser
from pathlib import Path
from typing import Optional
from urllib.parse import unquote, urlsplit

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
DOCS = ROOT / "docs"
CONTENTS = DOCS / "README.md"
OUTPUT = Path(os.environ.get("CARGO_TARGET_DIR") or ROOT / "target").resolve() / "docs"
TOOLS, BOOK, SITE = OUTPUT / "tools", OUTPUT / "book", OUTPUT / "site"
PAGES = BOOK / "src"

MDBOOK_VERSION = "0.5.4"
MERMAID_VERSION = "12.4.0"
IMAGES = {".gif", ".jpg", ".png", ".svg"}
# Matches a code block, a code span, or a relative link's path. Code comes first, because it contains no links.
MARKUP = re.compile(
    r"^(?P<indent> *)```(?P<language>\w*)[^\n]*\n(?P<code>.*?)^ *```$|`[^`]+`|(?<=\]\()(?P<path>[^:#()\s]+)(?=[#) ])",
    re.MULTILINE | re.DOTALL,
)
# A search result's page highlights the search terms, and Mermaid would draw the tags of those highlights as text.
REMOVE_HIGHLIGHTS = """<script>
addEventListener('load', () => document.querySelectorAll('.mermaid mark').forEach(m => m.replaceWith(m.textContent)));
</script>"""


def install(what: str, *command: str) -> None:
    """Run a package manager in the directory of the tools."""
    if not shutil.which(command[0]):
        sys.exit(f"make docs needs {command[0]} to install {what}; install {command[0]}, and try again")
    print(f"Installing {what} into {TOOLS}", flush=True)
    TOOLS.mkdir(parents=True, exist_ok=True)
    if subprocess.run(command, cwd=TOOLS, check=False).returncode:
        sys.exit(f"{command[0]} could not install {what}; correct the error above, and try again")


def find_mdbook() -> str:
    """Return the path of a compatible mdBook, which is compiled if there is none."""
    own = str(TOOLS / "bin/mdbook")
    series = MDBOOK_VERSION.rpartition(".")[0]
    for program in filter(None, map(shutil.which, ["mdbook", own])):
        if f" v{series}." in subprocess.check_output([program, "--version"], text=True):
            return program

    flags = ["--locked", "--debug", "--no-default-features", "--features", "search", "--root", str(TOOLS)]
    install("mdBook", "cargo", "install", *flags, f"mdbook@{MDBOOK_VERSION}")
    return own


def find_mermaid() -> Path:
    """Return the directory of Mermaid, which draws the diagrams in the browser. The first call downloads it."""
    prefix = TOOLS / f"mermaid-{MERMAID_VERSION}"
    package = prefix / "node_modules/@mermaid-js/tiny"
    if not package.exists():
        flags = ["--ignore-scripts", "--no-audit", "--no-fund", "--loglevel", "error", "--prefix", str(prefix)]
        install("Mermaid", "npm", "install", *flags, f"@mermaid-js/tiny@{MERMAID_VERSION}")
    return package


def place(file: Path) -> Path:
    """Return where a file or directory of the repository goes in the book."""
    # Static hosts tend to omit hidden directories, such as .github.
    name = str(file.relative_to(ROOT)).lstrip(".")
    if file.suffix not in {".md", *IMAGES}:
        return PAGES / "source" / f"{name}.md"
    path = PAGES / file.relative_to(DOCS) if DOCS in file.parents else PAGES / "repository" / name
    return path.with_name("index.md") if path.name == "README.md" else path


def markdown(file: Path) -> str:
    """Return a page's text, or the listing of a directory."""
    if file.is_dir():
        # An untracked file, such as a cluster's key, must not be published.
        names = subprocess.check_output(["git", "ls-files"], cwd=file, text=True).splitlines()  # noqa: S607
        links = "".join(f"- [{name}]({file.name}/{name})\n" for name in names if (file / name).exists())
        return f"# {file.relative_to(ROOT)}\n\n{links}"
    return file.read_text("utf-8")


def convert(file: Path, linked: list[Path]) -> str:
    """Return a file as a page of the book, and append the files that it links to."""
    if file.is_file() and file.suffix != ".md":
        return f"# {file.relative_to(ROOT)}\n\n~~~~~~{file.suffix[1:]}\n{file.read_text('utf-8').rstrip()}\n~~~~~~\n"

    def link(target: Path) -> str:
        return os.path.relpath(target, place(file).parent)

    def replace(match: re.Match[str]) -> str:
        if match["path"]:
            target = (file.parent / unquote(match["path"])).resolve()
            if not target.exists() or not target.is_relative_to(ROOT):
                sys.exit(f"{file.relative_to(ROOT)}: broken link: {match['path']} is not in the repository")
            if (target / "README.md").exists():
                target /= "README.md"
            linked.append(target)
            return link(place(target))
        if match["language"] == "mermaid":
            return f'<pre class="mermaid">{html.escape(match["code"])}</pre>'
        if match["language"]:
            # The rest of a label such as `sh skip` is for xtask/pages.py.
            return match.expand(r"\g<indent>```\g<language>\n\g<code>\g<indent>```")
        return match[0]

    text = MARKUP.sub(replace, markdown(file))
    if '<pre class="mermaid">' in text:
        text += f'\n{REMOVE_HIGHLIGHTS}\n<script src="{link(PAGES / "mermaid/dist/mermaid.tiny.js")}"></script>\n'
    return text


def write_pages() -> set[Path]:
    """Write everything that the table of contents leads to. Return the files that became pages."""
    pages, pending = set(), [CONTENTS]
    while pending:
        file = pending.pop()
        place(file).parent.mkdir(parents=True, exist_ok=True)
        if file.suffix in IMAGES:
            shutil.copyfile(file, place(file))
        elif file not in pages:
            pages.add(file)
            place(file).write_text(convert(file, pending), "utf-8")
    return pages


def summary(pages: set[Path]) -> str:
    """Return mdBook's sidebar: the sections and links of the table of contents, and then all other pages."""

    def entry(page: Path) -> str:
        title = markdown(page).partition("\n")[0].removeprefix("# ")
        return f"- [{title}]({place(page).relative_to(PAGES)})"

    lines, unlisted = [entry(CONTENTS)], pages - {CONTENTS}
    for section in re.split(r"^(?=## )", markdown(CONTENTS), flags=re.MULTILINE):
        links = dict.fromkeys((DOCS / path).resolve() for path in re.findall(r"\]\(([^)]+\.md)\)", section))
        listed = [page for page in links if page in unlisted]
        if listed and section.startswith("## "):
            lines.append(section.partition("\n")[0].removeprefix("#"))
        lines.extend(map(entry, listed))
        unlisted -= set(listed)

    for page in sorted(DOCS.rglob("*.md")):
        if page in unlisted or page not in pages:
            sys.exit(f"{page.relative_to(ROOT)} is not in the table of contents; link to it in docs/README.md")

    lines.append("- [Linked files]()")
    lines.extend(f"  - [{page.relative_to(ROOT)}]({place(page).relative_to(PAGES)})" for page in sorted(unlisted))
    return "\n".join(lines) + "\n"


class BuiltPage(HTMLParser):
    """The anchors and links of an HTML file."""

    def __init__(self, file: Path) -> None:
        super().__init__()
        self.anchors: set[str] = set()
        self.links: set[str] = set()
        self.feed(file.read_text("utf-8"))

    def handle_starttag(self, tag: str, attrs: list[tuple[str, Optional[str]]]) -> None:
        """Collect the attributes of one element."""
        self.anchors.update(value for name, value in attrs if value and name == "id")
        self.links.update(value for name, value in attrs if value and name in ("href", "src"))


def broken_links() -> list[str]:
    """Return a message for each link of the built site whose file or anchor is not in the site."""
    pages = {file: BuiltPage(file) for file in SITE.rglob("*.html")}
    messages = []
    for file, page in pages.items():
        for url in map(urlsplit, page.links):
            if url.scheme:
                continue
            target = (file.parent / unquote(url.path)).resolve() if url.path else file
            has_anchor = not url.fragment or (target in pages and unquote(url.fragment) in pages[target].anchors)
            if not (target.is_file() and SITE in target.parents and has_anchor):
                messages.append(f"{file.relative_to(SITE)}: broken link: {url.geturl()} is not in the site")
    return sorted(messages)


def main() -> None:
    """Build and check the site."""
    shutil.rmtree(BOOK, ignore_errors=True)
    shutil.copytree(find_mermaid(), PAGES / "mermaid")
    for name in ["book.toml", "site.css"]:
        shutil.copyfile(HERE / name, BOOK / name)
    (PAGES / "SUMMARY.md").write_text(summary(write_pages()), "utf-8")

    # mdBook only warns about text such as <NAME>, which a browser would hide.
    built = subprocess.run([find_mdbook(), "build", BOOK], stderr=subprocess.PIPE, text=True, check=False)
    if built.returncode or "WARN" in built.stderr:
        sys.exit(built.stderr)

    if messages := broken_links():
        sys.exit("\n".join(messages))
    print(f"Wrote the manual to {SITE / 'index.html'}")


if __name__ == "__main__":
    try:
        main()
    except KeyboardInterrupt:
        sys.exit(130)
