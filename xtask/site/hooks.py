"""Makes a site of pages whose links are written for the repository, and checks the links to headings."""

import logging
import os
import re
from pathlib import Path

from mkdocs.structure.files import File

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
    # The theme loads these two scripts, but Debian's package lacks them.
    HERE / "manual.js": "js/theme_extra.js",
    Path("/usr/share/javascript/jquery/jquery.min.js"): "js/jquery-3.6.0.min.js",
}
log = logging.getLogger("mkdocs.hooks")


def name_in_site(path):
    path = path.resolve()
    return OUTSIDE.get(path) or os.path.relpath(path, DOCS)


def on_config(config):
    config["nav"] = [{"Contents": "index.md"}]
    for section in (DOCS / "index.md").read_text("utf-8").split("\n## ")[1:]:
        pages = [{title: name_in_site(DOCS / link)} for title, link in re.findall(r"\[(.+?)\]\((.+?)\)", section)]
        config["nav"].append({section.splitlines()[0]: pages})


def on_files(files, config):
    for path, name in OUTSIDE.items():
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

    return re.sub(r"\]\(([^):#]+)(?=[#)])", corrected, markdown)


def on_post_build(config):
    pages = {path: path.read_text("utf-8") for path in Path(config["site_dir"]).resolve().rglob("*.html")}
    for path, html in pages.items():
        for link, anchor in set(re.findall(r'href="([^":#]*)#([^"]+)"', html)):
            target = (path.parent / link).resolve() if link else path
            if f'id="{anchor}"' not in pages.get(target, ""):
                log.warning("%s links to %s#%s, which does not exist", path.name, link, anchor)
