// Written by `cargo test -p rswarm-dashboard`.
import type { Charts } from "../types/frame.ts";

export default [
  {
    "charts": [{"id":"Requests","note":"per second","series":"series-1","title":"Requests","unit":"rate","value":"1,277","values":[1200.0,1207.0,1214.0,null,1228.0,1235.0,1242.0,1249.0,1256.0,1263.0,1270.0,1277.0]},{"id":"Server errors","note":"of requests","series":"series-5","title":"Server errors","unit":"percent","value":"0.02%","values":[0.0,0.008,0.016,null,0.008,0.016,0.0,0.008,0.016,0.0,0.008,0.016]},{"id":"Response time","note":"for 95% of requests","series":"series-4","title":"Response time","unit":"ms","value":"48ms","values":[47.778,47.778,47.778,null,47.778,47.778,47.778,47.778,47.778,47.778,47.778,47.778]},{"id":"CPU","note":"CPUs in all tasks","series":"series-2","title":"CPU","unit":"cpus","value":"13","values":[12.0,12.25,12.5,null,12.0,12.25,12.5,12.75,12.0,12.25,12.5,12.75]},{"id":"Memory","note":"in use","series":"series-3","title":"Memory","unit":"bytes","value":"40.1GiB","values":[42949672960.0,42966450176.0,42983227392.0,null,43016781824.0,43033559040.0,43050336256.0,43067113472.0,43083890688.0,43100667904.0,43117445120.0,43134222336.0]}],
    "note": "",
    "start": 1799999880000,
    "step_ms": 10000,
  },
] satisfies Charts[];
