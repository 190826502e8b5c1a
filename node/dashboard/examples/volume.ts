// Written by `cargo test -p rswarm-dashboard`.
import type { View } from "../types/volume.ts";

export default [
  {
    "name": "shop_data",
    "volume": {"error":null,"value":{"actions":["cancel"],"backup_command":"","backup_tone":"fault","backups":{"error":null,"value":{"first":1,"page":1,"pages":1,"parameter":"page","rows":[{"at":1800000000000,"id":"abcdefabcd","short_id":"abcdefab","size":"0B"},{"at":1800000000000,"id":"0123456789","short_id":"01234567","size":"0B"}],"total":2}},"copies":[{"badge":{"icon":null,"text":"Owner","tone":"ok"},"kept":null,"node":[{"href":"/nodes/w1","link":"w1"}],"note":["4B"]},{"badge":{"icon":null,"text":"Standby","tone":"accent"},"kept":null,"node":[{"href":"/nodes/w2","link":"w2"}],"note":["No complete copy"]},{"badge":{"icon":null,"text":"Kept copy","tone":"neutral"},"kept":"0000000000000000000000000","node":[{"href":"/nodes/w1","link":"w1"}],"note":["0B, kept ",{"ago":1800000000000},": a restore replaced it"]}],"facts":[{"icon":"node","text":["On ",{"href":"/nodes/w1","link":"w1"}]},{"icon":"volume","text":["4B"]},{"icon":"service","text":["Used by ",{"href":"/services/shop_db","link":"shop_db"}]}],"last_backup":"none yet (failed)","notices":[{"text":"The last backup has failed: disk full","tone":"fault"}],"progress":{"percent":25,"text":"Copying to w2 while the tasks run, pass 1: 250B of 1kB (25%)"},"settings":[["backup.target","offsite"],["backup.schedule","@daily"],["backup.keep","last=3,daily=7,weekly=4,monthly=6"],["backup.consistency","pause"]],"state":{"icon":"refresh","text":"Moving to w2","tone":"accent"}}},
  },
  {
    "name": "search_data",
    "volume": {"error":null,"value":{"actions":["move"],"backup_command":"rswarm volume update --backup TARGET search_data","backup_tone":"neutral","backups":null,"copies":[{"badge":{"icon":null,"text":"Folder","tone":"neutral"},"kept":null,"node":[{"href":"/nodes/w1","link":"w1"}],"note":["2B"]},{"badge":{"icon":null,"text":"Folder","tone":"neutral"},"kept":null,"node":[{"href":"/nodes/w2","link":"w2"}],"note":["3B"]}],"facts":[{"icon":"node","text":["Separate data on 2 nodes"]},{"icon":"volume","text":["5B"]},{"icon":"service","text":["Unused"]}],"last_backup":"-","notices":[{"text":"This volume is not managed. Its data stays on its node, without copies. A move, backups or standby copies make it managed.","tone":"neutral"}],"progress":null,"settings":[],"state":{"icon":null,"text":"Unmanaged","tone":"neutral"}}},
  },
] satisfies View[];
