// The view of src/pages/nodes.rs.

import type { Fact, Rows } from "./frame.ts";
import type { ClusterMap, Head } from "./overview.ts";

export type Row = { id: string; node: Head; tasks: number; version: string };
export type View = {
  title: string;
  facts: Fact[];
  is_admin: boolean;
  map: ClusterMap | null;
  nodes: Rows<Row>;
  load_error: string | null;
};
