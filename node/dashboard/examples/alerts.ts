// Written by `cargo test -p rswarm-dashboard`.
import type { Alerts } from "../types/access.ts";

export default [
  {
    "error": "",
    "record": null,
    "state": {"icon":null,"text":"Off","tone":"neutral"},
    "target": ["Nobody. A webhook can get a message when a problem begins or ends."],
  },
  {
    "error": "",
    "record": {"error":null,"value":{"delivered":["Delivered ",{"ago":1800000000000}],"more":0,"open":[{"id":"node-down/","note":["Began ",{"ago":1800000000000},"; not sent yet"],"problem":"","tone":"warning"}]}},
    "state": {"icon":null,"text":"On","tone":"ok"},
    "target": ["The webhook in the secret ",{"href":"/secrets?q=mail_password","link":"mail_password"}],
  },
  {
    "error": "Status 404",
    "record": {"error":null,"value":{"delivered":["Delivered ",{"ago":1800000000000}],"more":0,"open":[{"id":"node-down/","note":["Began ",{"ago":1800000000000},"; not sent yet"],"problem":"","tone":"warning"}]}},
    "state": {"icon":null,"text":"Failing","tone":"warning"},
    "target": ["The webhook in the secret ",{"href":"/secrets?q=mail_password","link":"mail_password"}],
  },
] satisfies Alerts[];
