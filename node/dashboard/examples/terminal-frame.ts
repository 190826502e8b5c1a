// Written by `cargo test -p rswarm-dashboard`.
import type { Frame } from "../types/terminal.ts";

export default [
  {
    "changed": [[0,{"spans":[{"bg":"var(--ansi-4)","class":"bold","fg":"var(--ansi-2)","text":"/app $"},{"text":"  "}],"wraps":true}],[1,{"spans":[{"cells":2,"text":"日"},{"cells":2,"text":"本"}],"wraps":false}]],
    "clears": false,
    "cursor": [4,1],
    "has_application_keys": false,
    "has_cursor": true,
    "is_alternate": false,
    "rows": 2,
    "scrolled": [{"spans":[{"text":"one"}],"wraps":false}],
  },
] satisfies Frame[];
