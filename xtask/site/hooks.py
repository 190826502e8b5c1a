"""Makes a site of pages whose links are written for the repository, and checks their blocks and the links to headings."""

import logging
import os
import re
import textwrap
from html import unescape
from itertools import zip_longest
from pathlib import Path

from mkdocs.structure.files import File
from pygments.lexers.shell import BashSessionLexer

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
DOCS = ROOT / "docs"
# Files outside docs/ that the site includes, with their names there.
OUTSIDE = {
    ROOT / "README.md": "quick-start.md",
    ROOT / "ARCHITECTURE.md": "architecture.md",
    ROOT / "CHANGELOG.md": "changelog.md",
    ROOT / "CONTRIBUTING.md": "contributing.md",
    ROOT / "SECURITY.md": "security-policy.md",
    ROOT / "LICENSE": "license.txt",
    HERE / "manual.css": "manual.css",
    HERE / "copy.js": "copy.js",
    # The theme loads these two scripts, but Debian 12's package lacks them.
    HERE / "manual.js": "js/theme_extra.js",
    Path("/usr/share/javascript/jquery/jquery.min.js"): "js/jquery-3.6.0.min.js",
}
# A fenced block of code: its indentation, its fence and its lines.
FENCED = re.compile(r"^( *)(`{3,}|~{3,})[^`\n]*\n(.*?)^\1\2$", re.M | re.S)
# The tags that give a page its structure.
BLOCK = re.compile(r"<(/?(?:[ou]l|blockquote)|li|pre|tr|h[1-6r])\b( start=\"\d+\")?[^>]*>")
# Comments have the commands that prepare the test of an example.
COMMENT = re.compile(r"^<!--.*?-->\n", re.M | re.S)
log = logging.getLogger("mkdocs.hooks")


def name_in_site(path):
    path = path.resolve()
    return OUTSIDE.get(path) or os.path.relpath(path, DOCS)


def on_config(config):
    # Pygments has no setting for prompts such as `n2$`, and would take an output that starts with # for a command.
    BashSessionLexer._ps1rgx = re.compile(r"^(\w*\$ )(.*\n?)")
    config["nav"] = [{"Introduction": "index.md"}]
    for section in (DOCS / "index.md").read_text("utf-8").split("\n## ")[1:]:
        pages = [{title: name_in_site(DOCS / link)} for title, link in re.findall(r"\[(.+?)\]\((.+?)\)", section)]
        config["nav"].append({section.splitlines()[0]: pages})


def on_files(files, config):
    for path, name in OUTSIDE.items():
        if of_theme := files.get_file_from_path(name):
            files.remove(of_theme)
        file = File(name, str(DOCS), config["site_dir"], config["use_directory_urls"])
        file.abs_src_path = str(path)
        files.append(file)


def on_page_markdown(markdown, page, **_):
    # The decision records have their own index.
    if not (page.parent or page.is_homepage or "/adr/" in page.file.src_path):
        log.warning("docs/index.md does not list %s", page.file.src_path)

    def corrected(link):
        target = name_in_site(Path(page.file.abs_src_path).parent / link[1])
        return "](" + os.path.relpath(target, Path(page.file.src_path).parent)

    return re.sub(r"\]\(([^):#]+)(?=[#)])", corrected, FENCED.sub(without_nested_fence, COMMENT.sub("", markdown)))


def without_nested_fence(block):
    """Converts a fenced block in a list item, which MkDocs would join into one line, to an indented block."""
    if not block[1]:
        return block[0]
    depth = (len(block[1]) + 3) // 4
    return "\n" + textwrap.indent(re.sub(f"(?m)^{block[1]}", "", block[3]), "    " * (depth + 1))


def blocks(html):
    """Returns the tags of a page's structure, each with its lines of code and the words up to the next tag."""
    parts = BLOCK.split(html)[1:]
    for tag, start, rest in zip(parts[::3], parts[1::3], parts[2::3]):
        code, _, text = rest.rpartition("</pre>")
        code, text = (unescape(re.sub(r"<[^>]*>", "", part)) for part in (code, text))
        yield tag + (start or ""), code.expandtabs(4).rstrip(), " ".join(re.findall(r"[^\W_]+", text))


def on_page_content(html, page, config, **_):
    """Compares the page with CommonMark, which the repository's readers see. MkDocs has older rules."""
    if not config["strict"]:
        return
    # Only the strict build needs this package.
    from markdown_it import MarkdownIt

    source = COMMENT.sub("", Path(page.file.abs_src_path).read_text("utf-8"))
    wanted = MarkdownIt("commonmark").enable("table").render(source)
    for ours, theirs in zip_longest(blocks(html), blocks(wanted)):
        if ours != theirs:
            advice = "put an empty line around lists and tables, and indent what is inside an item by four spaces"
            log.warning("%s: the site has %.300s instead of %.300s; %s", page.file.src_path, ours, theirs, advice)
            return


def on_post_build(config):
    pages = {path: path.read_text("utf-8") for path in Path(config["site_dir"]).resolve().rglob("*.html")}
    for path, html in pages.items():
        for link, anchor in set(re.findall(r'href="([^":#]*)#([^"]+)"', html)):
            target = (path.parent / link).resolve() if link else path
            if f'id="{anchor}"' not in pages.get(target, ""):
                log.warning("%s links to %s#%s, which does not exist", path.name, link, anchor)
