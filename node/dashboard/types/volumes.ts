// The view of src/pages/volumes.rs.

import type { Badge, Later, Rows, Text, Tone } from "./frame.ts";

export type Progress = { text: string; percent: number | null };
export type Row = {
  id: string;
  name: string;
  href: string;
  node: Text;
  state: Badge;
  progress: Progress | null;
  size: string;
  users: Text;
  backup: string;
  backup_tone: Tone;
  standby: string;
};
export type View = { rows: Later<Rows<Row>>; warnings: string[]; is_measuring: boolean };
