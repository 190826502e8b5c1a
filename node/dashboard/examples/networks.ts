// Written by `cargo test -p rswarm-dashboard`.
import type { View } from "../types/networks.ts";

export default [
  {
    "can_create": true,
    "facts": [{"icon":"network","text":["5 networks"]},{"icon":"lock","text":["0 encrypted"]}],
    "fast_path": {"details":[],"summary":""},
    "members": {"error":null,"gateways":"10.0.2.1","name":"blog_back","rows":{"first":1,"page":1,"pages":1,"parameter":"members_page","rows":[{"addresses":"","icon":"service","id":"blog_app","name":[{"href":"/services/blog_app","link":"blog_app"}],"place":["No virtual address"]},{"addresses":"","icon":"arrow","id":"00cadid9w3gsc2tggewmug7i8","name":["blog_app.1"],"place":[{"href":"/nodes/m1","link":"m1"}]},{"addresses":"","icon":"arrow","id":"00cl5xqroz5s5cjn04qemeuio","name":["blog_app.2"],"place":[{"href":"/nodes/m2","link":"m2"}]},{"addresses":"","icon":"arrow","id":"00cvyd49huurym9tjuk6edhj4","name":["blog_app.3"],"place":[{"href":"/nodes/w2","link":"w2"}]},{"addresses":"","icon":"arrow","id":"00d6qshraqjrrw003kdy6c4jk","name":["blog_app.4"],"place":[{"href":"/nodes/w3","link":"w3"}]},{"addresses":"","icon":"arrow","id":"00dhj7v93m8rl5q6na7pyark0","name":["blog_app.5"],"place":[{"href":"/nodes/w1","link":"w1"}]},{"addresses":"","icon":"service","id":"blog_db","name":[{"href":"/services/blog_db","link":"blog_db"}],"place":["No virtual address"]},{"addresses":"","icon":"arrow","id":"00e342m8pdmr7p6jqpv9i81kw","name":["blog_db.1"],"place":[{"href":"/nodes/m3","link":"m3"}]}],"total":8}},
    "networks": {"first":1,"page":1,"pages":1,"parameter":"page","rows":[{"can_remove":true,"href":"/networks?q=blog_back","id":"00bosnmaac2spjd3cz93aixhc","kind":"overlay","name":"blog_back","path":{"icon":null,"text":"Not encrypted","tone":"neutral"},"services":[{"href":"/services/blog_app","link":"blog_app"},", ",{"href":"/services/blog_db","link":"blog_db"}],"subnets":["10.0.2.0/24"]}],"total":1},
  },
] satisfies View[];
