// Written by `cargo test -p rswarm-dashboard`.
import type { View } from "../types/audit.ts";

export default [
  {
    "command": "rswarm audit",
    "is_admin": true,
    "log": {"error":null,"value":{"entries":[{"at":1800000000000,"badge":null,"caller":"ci","changes":[{"after":["4"],"before":["3"],"field":"Replicas"},{"after":["(changed)"],"before":[],"field":"Variable KEY"}],"details":[{"code":"service.scale"}," by the token ",{"href":"/audit?caller=ci","link":"ci"}," in the stack ",{"href":"/audit?stack=shop","link":"shop"}," (Command line, 10.8.4.7)"],"icon":"key","id":"1","refusal":"","via":"Command line, 10.8.4.7","what":["Scaled the service"," ",{"bold":"shop_web"}," to 4 replicas"]},{"at":1800000000000,"badge":{"icon":null,"text":"Refused 3 times","tone":"fault"},"caller":"ci","changes":[],"details":[{"code":"service.update"}," by the token ",{"href":"/audit?caller=ci","link":"ci"}," (Command line, 10.8.4.7)"],"icon":"key","id":"2","refusal":"no bind mounts","via":"Command line, 10.8.4.7","what":["Tried to update the service"," ",{"bold":"shop_api"}]},{"at":1800000000000,"badge":null,"caller":"ci","changes":[],"details":[{"code":"container.exec"}," by the token ",{"href":"/audit?caller=ci","link":"ci"}," (Command line, 10.8.4.7)"],"icon":"key","id":"3","refusal":"","via":"Command line, 10.8.4.7","what":["Ran a program in"," ",{"bold":"shop_web.3"}]},{"at":1800000000000,"badge":null,"caller":"ci","changes":[],"details":[{"code":"cluster.update"}," by the token ",{"href":"/audit?caller=ci","link":"ci"}," (Command line, 10.8.4.7)"],"icon":"key","id":"4","refusal":"","via":"Command line, 10.8.4.7","what":["Updated the cluster"]},{"at":1800000000000,"badge":null,"caller":"ci","changes":[],"details":[{"code":"rocket.launch"}," by the token ",{"href":"/audit?caller=ci","link":"ci"}," (Command line, 10.8.4.7)"],"icon":"key","id":"5","refusal":"","via":"Command line, 10.8.4.7","what":["Called ",{"code":"rocket.launch"}," ",{"bold":"moon"}]}],"older":""}},
  },
  {
    "command": "rswarm audit",
    "is_admin": true,
    "log": {"error":"no leader","value":null},
  },
] satisfies View[];
