// The view of src/pages/audit.rs.

import type { Badge, Change, Icon, Later, Text } from "./frame.ts";

export type Entry = {
  id: string;
  at: number;
  icon: Icon;
  caller: string;
  what: Text;
  badge: Badge | null;
  via: string;
  refusal: string;
  changes: Change[];
  details: Text;
};
export type Log = { entries: Entry[]; older: string };
export type View = { is_admin: boolean; command: string; log: Later<Log> };
