// The view of src/pages/secrets.rs.

import type { Later, Rows, Text } from "./frame.ts";

export type Kind = "secret" | "config";
export type Row = { id: string; name: string; kind: Kind; version: number; changed_at: number; users: Text };
export type Details = {
  id: string;
  name: string;
  kind: Kind;
  version: number;
  can_change: boolean;
  pairs: [string, Text][];
  content: Later<{ text: string; note: string }>;
  command: string;
};
export type View = { can_create: boolean; rows: Rows<Row>; shown: Details | null };
