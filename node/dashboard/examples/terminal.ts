// Written by `cargo test -p rswarm-dashboard`.
import type { View } from "../types/terminal.ts";

export default [
  {
    "can_name_container": true,
    "choices": {"first":1,"page":1,"pages":1,"parameter":"page","rows":[{"command":"rswarm exec -it 00ezhcqq40pqnid3dvcku3ym8","id":"00ezhcqq40pqnid3dvcku3ym8","is_audited":true,"logs":"/logs?task=00ezhcqq40pqnid3dvcku3ym8","name":"mail_queue.1","node":"m1"},{"command":"rswarm exec -it 00fl27hpps3qa1tghb04e18n4","id":"00fl27hpps3qa1tghb04e18n4","is_audited":true,"logs":"/logs?task=00fl27hpps3qa1tghb04e18n4","name":"mail_relay.1","node":"m2"}],"total":2},
    "parents": [],
    "problem": null,
    "target": null,
    "title": "Terminal",
  },
  {
    "can_name_container": false,
    "choices": null,
    "parents": [{"href":"/stacks/shop","text":"shop"},{"href":"/services/shop_web","text":"shop_web"}],
    "problem": null,
    "target": {"command":"rswarm exec -it 00js46qmy3tnnu005ckx9i6tc","id":"00js46qmy3tnnu005ckx9i6tc","is_audited":true,"logs":"/logs?task=00js46qmy3tnnu005ckx9i6tc","name":"shop_web.1","node":"w1"},
    "title": "Terminal in shop_web",
  },
  {
    "can_name_container": false,
    "choices": null,
    "parents": [],
    "problem": null,
    "target": {"command":"rswarm exec -it db","id":"db","is_audited":false,"logs":null,"name":"db","node":""},
    "title": "Terminal in db",
  },
  {
    "can_name_container": false,
    "choices": null,
    "parents": [],
    "problem": {"icon":"search","text":"It may have been removed, or belong to a stack that you cannot see.","title":"There is no task x","tone":"neutral"},
    "target": null,
    "title": "Terminal",
  },
] satisfies View[];
