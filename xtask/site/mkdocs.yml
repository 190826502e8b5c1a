# Settings for `cargo xtask docs`. The navigation comes from docs/index.md.
site_name: rswarm
docs_dir: ../../docs
site_dir: ../../target/site
use_directory_urls: false
theme:
  name: readthedocs
  highlightjs: false
  navigation_depth: 2
extra_css: [manual.css]
extra_javascript: [copy.js]
markdown_extensions:
  - toc: {permalink: true}
  - codehilite: {guess_lang: false}
plugins:
  # Dashes inside a word do not separate, so that a flag or a finding's code is one term.
  - search: {separator: '[\s/.]+', min_search_length: 2}
hooks: [hooks.py]
