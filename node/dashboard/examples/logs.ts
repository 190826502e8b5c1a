// Written by `cargo test -p rswarm-dashboard`.
import type { View } from "../types/logs.ts";

export default [
  {
    "about": "Choose a service, a stack or a domain.",
    "choices": {"first":1,"page":1,"pages":1,"parameter":"page","rows":[{"icon":"stack","id":"/logs?stack=mail","name":"mail","note":"All services of the stack"},{"icon":"service","id":"/logs?service=mail_queue","name":"mail_queue","note":"1 running task"},{"icon":"service","id":"/logs?service=mail_relay","name":"mail_relay","note":"1 running task"}],"total":3},
    "parents": [],
    "source": null,
    "terminal": null,
    "title": "Logs",
  },
  {
    "about": "All tasks on all nodes in one stream, with what the cluster did in between.",
    "choices": null,
    "parents": [{"href":"/stacks/shop","text":"shop"},{"href":"/services/shop_web","text":"shop_web"}],
    "source": {"command":"rswarm service logs --follow --since 15m shop_web","groups":[{"id":"1","series":"series-1"},{"id":"2","series":"series-2"},{"id":"3","series":"series-3"},{"id":"4","series":"series-4"},{"id":"5","series":"series-5"},{"id":"6","series":"series-6"}],"name":"shop_web","status":"Following 6 tasks","subject":{"services":["002ebezyf1jyi5tgdqm67p43k"]}},
    "terminal": {"command":"rswarm exec -it 00js46qmy3tnnu005ckx9i6tc","id":"00js46qmy3tnnu005ckx9i6tc","is_audited":true,"logs":"/logs?task=00js46qmy3tnnu005ckx9i6tc","name":"shop_web.1","node":"w1"},
    "title": "Logs of shop_web",
  },
  {
    "about": "The latest requests that the edges of all nodes have answered.",
    "choices": null,
    "parents": [{"href":"/domains","text":"Domains"}],
    "source": {"command":"rswarm edge logs --follow --since 15m shop.example.org","groups":[{"id":"m1","series":"series-1"},{"id":"m2","series":"series-2"},{"id":"m3","series":"series-3"},{"id":"w1","series":"series-4"},{"id":"w2","series":"series-5"},{"id":"w3","series":"series-6"}],"name":"shop.example.org","status":"Following all edges","subject":{"domain":"shop.example.org"}},
    "terminal": null,
    "title": "Access log of shop.example.org",
  },
  {
    "about": "One task, with what the cluster did in between.",
    "choices": null,
    "parents": [{"href":"/stacks/shop","text":"shop"},{"href":"/services/shop_web","text":"shop_web"}],
    "source": {"command":"rswarm service logs --follow 002p3udg7x8ybfjmxgfxznr40","groups":[],"name":"shop_web.1.002p3udg7x8ybfjmxgfxznr40","status":"The task has ended","subject":{"task":"002p3udg7x8ybfjmxgfxznr40"}},
    "terminal": null,
    "title": "Logs of shop_web.1",
  },
] satisfies View[];
