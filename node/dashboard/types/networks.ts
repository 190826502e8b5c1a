// The view of src/pages/networks.rs.

import type { Badge, Fact, Icon, Rows, Text } from "./frame.ts";

export type Row = {
  id: string;
  name: string;
  href: string;
  kind: string;
  subnets: string[];
  path: Badge | null;
  services: Text;
  can_remove: boolean;
};
export type Member = { id: string; icon: Icon; name: Text; place: Text; addresses: string };
export type Members = { name: string; gateways: string; rows: Rows<Member>; error: string | null };
export type FastPath = { summary: string; details: string[] };
export type View = {
  facts: Fact[];
  can_create: boolean;
  networks: Rows<Row>;
  members: Members | null;
  fast_path: FastPath | null;
};
