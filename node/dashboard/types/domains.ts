// The view of src/pages/domains.rs.

import type { Badge, Fact, Rows, Text } from "./frame.ts";
import type { Source } from "./logs.ts";

export type Row = {
  id: string;
  name: string;
  href: string;
  service: Text;
  state: Badge;
  certificate: Text;
  notes: Text[];
  host: string;
  can_retry: boolean;
};
export type View = { facts: Fact[]; problems: string[]; domains: Rows<Row>; log: Source | null; log_title: string };
