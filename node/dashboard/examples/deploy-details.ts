// Written by `cargo test -p rswarm-dashboard`.
import type { Details } from "../types/deploy.ts";

export default [
  {
    "entries": null,
    "is_refused": false,
    "marks": [],
    "newer": "",
    "remarks": [],
  },
  {
    "entries": [{"changes":[{"after":["b"],"before":["a"],"field":"Image"}],"effect":"Replaces 1 task","fate":"changed","kind":"service","name":"shop_web","note":"","warnings":["1 task would wait"]}],
    "is_refused": false,
    "marks": [{"file":"compose.yml","line":3,"tone":"accent"}],
    "newer": "",
    "remarks": [{"place":{"column":5,"file":"compose.yml","line":3},"text":"unused","tone":"warning"}],
  },
] satisfies Details[];
