// The view of src/pages/volume.rs.

import type { Badge, Fact, Later, Rows, Text, Tone } from "./frame.ts";
import type { Progress } from "./volumes.ts";

export type Verb = "move" | "cancel" | "backup" | "restore" | "remove";
export type Place = { node: Text; badge: Badge; note: Text; kept: string | null };
export type Backup = { id: string; short_id: string; at: number; size: string };
export type Volume = {
  state: Badge;
  facts: Fact[];
  actions: Verb[];
  notices: { tone: Tone; text: string }[];
  progress: Progress | null;
  copies: Place[];
  settings: [string, string][];
  last_backup: string;
  backup_tone: Tone;
  backup_command: string;
  backups: Later<Rows<Backup>> | null;
};
export type View = { name: string; volume: Later<Volume> };
