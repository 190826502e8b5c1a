// Written by `cargo test -p rswarm-dashboard`.
import type { Entry } from "../types/logs.ts";

export default [
  {
    "at": 1800000000000,
    "id": "line",
    "is_cut": false,
    "origin": {"group":{"id":"1","series":"series-1"},"name":"web.1","node":"w1"},
    "spans": [{"class":"bold","fg":"var(--ansi-1)","text":"ERROR"},{"text":" no answer"}],
    "tone": "fault",
  },
  {
    "at": 1800000000000,
    "id": "note",
    "shape": "waiting",
    "text": ["Lines are missing"],
    "tone": "warning",
  },
] satisfies Entry[];
