// Written by `cargo test -p rswarm-dashboard`.
import type { View } from "../types/domains.ts";

export default [
  {
    "domains": {"first":1,"page":1,"pages":1,"parameter":"page","rows":[{"can_retry":true,"certificate":["ACME certificate",", not issued yet"],"host":"blog.example.org","href":"/domains?q=blog.example.org","id":"blog_app blog.example.org","name":"blog.example.org","notes":[["No DNS record"],["Next attempt ",{"ago":1800000060000}]],"service":[{"href":"/services/blog_app","link":"blog_app"}],"state":{"icon":"fault","text":"Failed","tone":"fault"}},{"can_retry":false,"certificate":["ACME certificate",", expires ",{"ago":1804665600000}],"host":"grafana.example.org","href":"/domains?q=grafana.example.org","id":"monitor_grafana grafana.example.org","name":"grafana.example.org","notes":[],"service":[{"href":"/services/monitor_grafana","link":"monitor_grafana"}],"state":{"icon":"check","text":"Serving","tone":"ok"}},{"can_retry":false,"certificate":["ACME certificate",", expires ",{"ago":1806134400000}],"host":"shop.example.org","href":"/domains?q=shop.example.org","id":"shop_web shop.example.org","name":"shop.example.org","notes":[],"service":[{"href":"/services/shop_web","link":"shop_web"}],"state":{"icon":"check","text":"Serving","tone":"ok"}},{"can_retry":false,"certificate":["ACME certificate",", expires ",{"ago":1806134400000}],"host":"shop.example.org","href":"/domains?q=shop.example.org%2Fapi","id":"shop_api shop.example.org/api","name":"shop.example.org/api","notes":[],"service":[{"href":"/services/shop_api","link":"shop_api"}],"state":{"icon":"check","text":"Serving","tone":"ok"}}],"total":4},
    "facts": [{"icon":"domain","text":["3 of 4 domains served"]},{"icon":"node","text":["Served by 6 nodes"]}],
    "log": {"command":"rswarm edge logs --follow --since 15m","groups":[{"id":"m1","series":"series-1"},{"id":"m2","series":"series-2"},{"id":"m3","series":"series-3"},{"id":"w1","series":"series-4"},{"id":"w2","series":"series-5"},{"id":"w3","series":"series-6"}],"name":"access","status":"Following all edges","subject":{"domain":""}},
    "log_title": "Access log",
    "problems": [],
  },
] satisfies View[];
