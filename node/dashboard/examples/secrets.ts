// Written by `cargo test -p rswarm-dashboard`.
import type { View } from "../types/secrets.ts";

export default [
  {
    "can_create": true,
    "rows": {"first":1,"page":1,"pages":1,"parameter":"page","rows":[{"changed_at":1799999640000,"id":"00lvn6d3k9omcq39zddbp8nwg","kind":"secret","name":"mail_password","users":[{"href":"/services/mail_relay","link":"mail_relay"}],"version":3},{"changed_at":1799999640000,"id":"00m6flqld5dm5ztgj373h7aww","kind":"config","name":"monitor_rules","users":["No service"],"version":3}],"total":2},
    "shown": null,
  },
  {
    "can_create": true,
    "rows": {"first":1,"page":1,"pages":1,"parameter":"page","rows":[{"changed_at":1799999640000,"id":"00lvn6d3k9omcq39zddbp8nwg","kind":"secret","name":"mail_password","users":[{"href":"/services/mail_relay","link":"mail_relay"}],"version":3}],"total":1},
    "shown": {"can_change":true,"command":"rswarm secret inspect --pretty mail_password","content":{"error":null,"value":{"note":"Only the containers that use a secret can read it.","text":""}},"id":"00lvn6d3k9omcq39zddbp8nwg","kind":"secret","name":"mail_password","pairs":[["Version 3",["Made ",{"ago":1799999640000}]],["Used by",[{"href":"/services/mail_relay","link":"mail_relay"}," has version 3 as ",{"code":"mail_password"},". A new version replaces its tasks."]],["Label",[{"code":"com.docker.stack.namespace=mail"}]]],"version":3},
  },
  {
    "can_create": true,
    "rows": {"first":1,"page":1,"pages":1,"parameter":"page","rows":[{"changed_at":1799999640000,"id":"00m6flqld5dm5ztgj373h7aww","kind":"config","name":"monitor_rules","users":["No service"],"version":3}],"total":1},
    "shown": {"can_change":true,"command":"rswarm config inspect --pretty monitor_rules","content":{"error":null,"value":{"note":"","text":"rule: 1"}},"id":"00m6flqld5dm5ztgj373h7aww","kind":"config","name":"monitor_rules","pairs":[["Version 3",["Made ",{"ago":1799999640000}]],["Label",[{"code":"com.docker.stack.namespace=monitor"}]]],"version":3},
  },
] satisfies View[];
