// Written by `cargo test -p rswarm-dashboard`.
import type { View } from "../types/volumes.ts";

export default [
  {
    "is_measuring": false,
    "rows": {"error":null,"value":{"first":1,"page":1,"pages":1,"parameter":"page","rows":[{"backup":"-","backup_tone":"neutral","href":"/volumes/blog_data","id":"blog_data m3","name":"blog_data","node":[{"href":"/nodes/m3","link":"m3"}],"progress":null,"size":"1B","standby":"-","state":{"icon":null,"text":"Unmanaged","tone":"neutral"},"users":["-"]},{"backup":"-","backup_tone":"neutral","href":"/volumes/search_data","id":"search_data w1","name":"search_data","node":[{"href":"/nodes/w1","link":"w1"}],"progress":null,"size":"2B","standby":"-","state":{"icon":null,"text":"Unmanaged","tone":"neutral"},"users":["-"]},{"backup":"-","backup_tone":"neutral","href":"/volumes/search_data","id":"search_data w2","name":"search_data","node":[{"href":"/nodes/w2","link":"w2"}],"progress":null,"size":"3B","standby":"-","state":{"icon":null,"text":"Unmanaged","tone":"neutral"},"users":["-"]},{"backup":"none yet (failed)","backup_tone":"fault","href":"/volumes/shop_data","id":"shop_data w1","name":"shop_data","node":[{"href":"/nodes/w1","link":"w1"}],"progress":{"percent":25,"text":"Copying to w2 while the tasks run, pass 1: 250B of 1kB (25%)"},"size":"4B","standby":"w2 (no copy yet)","state":{"icon":"refresh","text":"Moving to w2","tone":"accent"},"users":[{"href":"/services/shop_db","link":"shop_db"}]}],"total":4}},
    "warnings": [],
  },
  {
    "is_measuring": false,
    "rows": {"error":null,"value":{"first":1,"page":1,"pages":1,"parameter":"page","rows":[{"backup":"-","backup_tone":"neutral","href":"/volumes/blog_data","id":"blog_data ","name":"blog_data","node":["-"],"progress":null,"size":"N/A","standby":"-","state":{"icon":null,"text":"Unmanaged","tone":"neutral"},"users":["-"]},{"backup":"-","backup_tone":"neutral","href":"/volumes/search_data","id":"search_data w1","name":"search_data","node":[{"href":"/nodes/w1","link":"w1"}],"progress":null,"size":"N/A","standby":"-","state":{"icon":null,"text":"Unmanaged","tone":"neutral"},"users":["-"]},{"backup":"none yet (failed)","backup_tone":"fault","href":"/volumes/shop_data","id":"shop_data w1","name":"shop_data","node":[{"href":"/nodes/w1","link":"w1"}],"progress":{"percent":25,"text":"Copying to w2 while the tasks run, pass 1: 250B of 1kB (25%)"},"size":"N/A","standby":"w2 (no copy yet)","state":{"icon":"refresh","text":"Moving to w2","tone":"accent"},"users":[{"href":"/services/shop_db","link":"shop_db"}]}],"total":3}},
    "warnings": ["cannot ask the nodes for their volumes: too slow"],
  },
  {
    "is_measuring": true,
    "rows": {"error":null,"value":null},
    "warnings": [],
  },
] satisfies View[];
