// Written by `cargo test -p rswarm-dashboard`.
import type { Outcome } from "../types/frame.ts";

export default [
  {
    "dialog": {"basis":"7","button":"Drain","changes":[{"after":["2"],"before":["1"],"field":"Replicas"}],"command":"","details":null,"effects":[{"badge":{"icon":"clock","text":"Wait","tone":"warning"},"from":"","icon":"service","note":"","title":"shop_web.2","to":""}],"fields":[{"kind":"number","label":"Count","name":"count","options":[],"value":["2"]},{"kind":"choice","label":"Role","name":"role","options":[{"label":"Viewer","value":"viewer"}],"value":["viewer"]}],"is_dangerous":false,"is_incomplete":false,"notes":[],"refusal":null,"summary":["Tasks of ",{"bold":"shop"},{"code":"web"},{"href":"/nodes/w2","link":"w2"},{"ago":1800000000000}],"title":"Drain w2?","warnings":[]},
    "done": null,
    "error": null,
  },
  {
    "dialog": {"basis":"7","button":"Drain","changes":[{"after":["2"],"before":["1"],"field":"Replicas"}],"command":"","details":null,"effects":[{"badge":{"icon":"clock","text":"Wait","tone":"warning"},"from":"","icon":"service","note":"","title":"shop_web.2","to":""}],"fields":[{"kind":"number","label":"Count","name":"count","options":[],"value":["2"]},{"kind":"choice","label":"Role","name":"role","options":[{"label":"Viewer","value":"viewer"}],"value":["viewer"]}],"is_dangerous":false,"is_incomplete":false,"notes":[],"refusal":null,"summary":["Tasks of ",{"bold":"shop"},{"code":"web"},{"href":"/nodes/w2","link":"w2"},{"ago":1800000000000}],"title":"Drain w2?","warnings":[]},
    "done": null,
    "error": "the cluster has changed since the preview; check it, and confirm again",
  },
  {
    "dialog": {"basis":"7","button":"Drain","changes":[{"after":["2"],"before":["1"],"field":"Replicas"}],"command":"","details":null,"effects":[{"badge":{"icon":"clock","text":"Wait","tone":"warning"},"from":"","icon":"service","note":"","title":"shop_web.2","to":""}],"fields":[{"kind":"number","label":"Count","name":"count","options":[],"value":["2"]},{"kind":"choice","label":"Role","name":"role","options":[{"label":"Viewer","value":"viewer"}],"value":["viewer"]}],"is_dangerous":false,"is_incomplete":false,"notes":[],"refusal":null,"summary":["Tasks of ",{"bold":"shop"},{"code":"web"},{"href":"/nodes/w2","link":"w2"},{"ago":1800000000000}],"title":"Drain w2?","warnings":[]},
    "done": {"href":null,"message":"Drained w2","secret":null,"warnings":[]},
    "error": null,
  },
] satisfies Outcome[];
