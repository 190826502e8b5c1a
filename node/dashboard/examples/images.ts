// Written by `cargo test -p rswarm-dashboard`.
import type { View } from "../types/images.ts";

export default [
  {
    "facts": [{"icon":"volume","text":["35GiB of 80GiB are in use"]},{"icon":"stack","text":["2 images with 0B; build cache 0B"]}],
    "logins": {"first":1,"page":1,"pages":1,"parameter":"logins_page","rows":[],"total":0},
    "node": "w1",
    "nodes": ["m1","m2","m3","w1","w2","w3"],
    "rows": {"error":null,"value":{"first":1,"page":1,"pages":1,"parameter":"page","rows":[{"badge":{"icon":null,"text":"Unused","tone":"neutral"},"detail":"0B","id":"a","is_in_use":false,"name":"a","note":"a"},{"badge":{"icon":null,"text":"In use","tone":"ok"},"detail":"0B","id":"b","is_in_use":true,"name":"b","note":"b"}],"total":2}},
  },
] satisfies View[];
